"""Finds the messages and keyspace events among the changes of a transaction's part."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.events import decode_events
from sentrio.cluster.transactions.shard.in_place import DEFERRED, EVENT, PUBLICATION
from sentrio.node.services.pubsub import PubSub, find_kind
from sentrio.node.services.routed_subscribers import CHANNEL


def list_publications(part: TransactionPart, pubsub: PubSub) -> list[tuple[int, int, bytes, bytes]]:
    """Return the rank, kind, channel and text of each message that the commit will publish."""
    found: list[tuple[int, int, bytes, bytes]] = []
    rank = 0
    for at, change in enumerate(part.changes):
        rank = part.ranks.get(at, rank)
        if change[0] == PUBLICATION:
            found.append((rank, find_kind(change[3]), change[4], change[5]))
        elif change[0] == EVENT and pubsub.events is not None and pubsub.routed.note_event():
            for channel, text in _list_event_messages(change, pubsub):
                found.append((rank, CHANNEL, channel, text))
    return found


def has_subscribed_events(part: TransactionPart, first: int, pubsub: PubSub) -> bool:
    """Return whether a client would get an event among the changes from index ``first`` on."""
    for change in part.changes[first:]:
        if change[0] == EVENT:
            for channel, text in _list_event_messages(change, pubsub):
                if pubsub.count_receivers([b"PUBLISH", channel, text]):
                    return True
    return False


def _list_event_messages(change: list[bytes], pubsub: PubSub) -> list[tuple[bytes, bytes]]:
    events, db = pubsub.events, pubsub.engine.keyspace.databases[int(change[1])]
    messages: list[tuple[bytes, bytes]] = []
    for event in decode_events(db, change[3], change[4:]):
        if events is not None and event.event_class & events.event_classes:
            messages += events.list_messages(event)
    return messages


def order_changes(part: TransactionPart) -> list[int]:
    """Return the indexes of a part's changes in the order in which the commit executes them.

    A step whose reply was needed may have overtaken steps for other slots. In that case, messages
    and events follow the writes, in the order of their ranks. Nothing passes a deferred command.
    """
    count = len(part.changes)
    if _has_run_in_order(part):
        return list(range(count))
    order: list[int] = []
    messages: list[tuple[int, int]] = []
    rank = 0
    for at, change in enumerate(part.changes):
        rank = part.ranks.get(at, rank)
        if change[0] == DEFERRED:
            break
        if change[0] in (EVENT, PUBLICATION):
            messages.append((rank, at))
        else:
            order.append(at)
    order += [at for _, at in sorted(messages)]
    return order + list(range(len(order), count))


def _has_run_in_order(part: TransactionPart) -> bool:
    previous = 0
    for rank in part.ranks.values():
        if rank < previous:
            return False
        previous = rank
    return True
