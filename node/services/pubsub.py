"""Publish/subscribe: channels, patterns, shard channels, and keyspace events.

A message is encoded once for all subscribers: its encodings in RESP2 and RESP3 differ only in the
first byte. Behaviour follows Redis's pubsub.c and notify.c.
"""

# Compiled by mypyc.
from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import subcommand_error
from sentrio.node.engine.command import Group, KeySpec
from sentrio.node.engine.component import Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.proxies import HELLO_CHANNEL, ROUTER_NAME, check_hello, serves_router
from sentrio.node.engine.session import GATE_REPLY, GATE_SUBSCRIBED, Session
from sentrio.node.keyspace.database import (
    EVENT_EVICTED,
    EVENT_EXPIRED,
    EVENT_GENERIC,
    EVENT_HASH,
    EVENT_KEY_MISS,
    EVENT_KEYEVENT,
    EVENT_KEYSPACE,
    EVENT_LIST,
    EVENT_MODULE,
    EVENT_NEW,
    EVENT_OVERWRITTEN,
    EVENT_SET,
    EVENT_STREAM,
    EVENT_STRING,
    EVENT_SUBKEYEVENT,
    EVENT_SUBKEYSPACE,
    EVENT_SUBKEYSPACE_EVENT,
    EVENT_SUBKEYSPACE_ITEM,
    EVENT_TYPE_CHANGED,
    EVENT_ZSET,
    SUBKEY_CHANNELS,
)
from sentrio.node.keyspace.observer import KeyspaceEvent, KeyspaceObserver
from sentrio.node.protocol import pattern as glob
from sentrio.node.protocol.resp import NO_REPLY, Encoded, Reply, Status, encode
from sentrio.node.services.routed_subscribers import (
    CHANNEL,
    PATTERN,
    SHARD_CHANNEL,
    RoutedSubscribers,
)

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("pubsub")
GROUP.container(
    "pubsub",
    since="2.8.0",
    summary="Groups the commands that inspect channels and their subscribers.",
)


# Memory accounted for a subscription, in bytes, in addition to the length of its name.
CHANNEL_MEMORY: Final = 256

SUBSCRIBING: Final = "pubsub noscript loading stale"
INSPECTING: Final = "pubsub loading stale"

HELP: Final = (
    "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CHANNELS [<pattern>]",
    "    Return the active channels that match <pattern> (default: '*').",
    "NUMPAT",
    "    Return the number of distinct subscribed patterns.",
    "NUMSUB [<channel> ...]",
    "    Return the number of subscribers of each channel, excluding pattern subscriptions.",
    "SHARDCHANNELS [<pattern>]",
    "    Return the active shard channels that match <pattern> (default: '*').",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    Return the number of subscribers of each shard channel.",
    "HELP",
    "    Print this help.",
)

CLASSES: Final = {
    "g": EVENT_GENERIC,
    "$": EVENT_STRING,
    "l": EVENT_LIST,
    "s": EVENT_SET,
    "h": EVENT_HASH,
    "z": EVENT_ZSET,
    "x": EVENT_EXPIRED,
    "e": EVENT_EVICTED,
    "t": EVENT_STREAM,
    "d": EVENT_MODULE,
    "m": EVENT_KEY_MISS,
    "n": EVENT_NEW,
    "o": EVENT_OVERWRITTEN,
    "c": EVENT_TYPE_CHANGED,
    "a": 0,  # Sentrio has no arrays
    "S": EVENT_SUBKEYSPACE,
    "T": EVENT_SUBKEYEVENT,
    "I": EVENT_SUBKEYSPACE_ITEM,
    "V": EVENT_SUBKEYSPACE_EVENT,
    "K": EVENT_KEYSPACE,
    "E": EVENT_KEYEVENT,
}
ALL_CLASSES: Final = "g$lshzxetd"

Subscribers = dict[Session, None]


def parse_event_classes(letters: str) -> int:
    """Parse ``notify-keyspace-events`` into flags. Return 0 if they select no channel."""
    flags = 0
    for letter in letters.replace("A", ALL_CLASSES):
        flags |= CLASSES[letter]
    return flags if flags & (EVENT_KEYSPACE | EVENT_KEYEVENT | SUBKEY_CHANNELS) else 0


class ChannelPattern:
    """A pattern that clients are subscribed to."""

    __slots__ = ("text", "matches", "subscribers")

    def __init__(self, text: bytes) -> None:
        self.text = text
        self.matches: Callable[[bytes], bool] = glob.compile(text)
        self.subscribers: Subscribers = {}


class EventPublisher(KeyspaceObserver):
    """Publishes the keyspace events that `notify-keyspace-events` asks for."""

    def __init__(self, pubsub: PubSub, event_classes: int) -> None:
        super().__init__(event_classes=event_classes)
        self._pubsub = pubsub

    def event_emitted(self, event: KeyspaceEvent) -> None:
        pubsub = self._pubsub
        if event.db.is_hidden(event.key):
            return  # the key's slot is still being imported, so the source shard reports changes
        # To a router's clients, a key that MIGRATE moves to another shard has not been deleted.
        is_moved = event.name == b"del" and event.db.is_departing(event.key)
        is_routed = not is_moved and pubsub.routed.note_event()
        if is_routed or pubsub.channels or pubsub.patterns:
            for channel, message in self.list_messages(event):
                pubsub.publish(channel, message)
                if is_routed:
                    pubsub.routed.publish(CHANNEL, channel, message)

    def list_messages(self, event: KeyspaceEvent) -> list[tuple[bytes, bytes]]:
        """Return the channel and the text of each message that reports an event."""
        db, key, name, subkeys = event.db.index, event.key, event.name, event.subkeys
        found: list[tuple[bytes, bytes]] = []
        if self.event_classes & EVENT_KEYSPACE:
            found.append((b"__keyspace@%d__:%b" % (db, key), name))
        if self.event_classes & EVENT_KEYEVENT:
            found.append((b"__keyevent@%d__:%b" % (db, name), key))
        if not subkeys:
            return found
        listing = b",".join([b"%d:%b" % (len(subkey), subkey) for subkey in subkeys])
        if self.event_classes & EVENT_SUBKEYSPACE:
            found.append((b"__subkeyspace@%d__:%b" % (db, key), b"%b|%b" % (name, listing)))
        if self.event_classes & EVENT_SUBKEYEVENT:
            found.append(
                (b"__subkeyevent@%d__:%b" % (db, name), b"%d:%b|%b" % (len(key), key, listing))
            )
        # A newline in the key would make the channel's name ambiguous.
        if self.event_classes & EVENT_SUBKEYSPACE_ITEM and b"\n" not in key:
            prefix = b"__subkeyspaceitem@%d__:%b\n" % (db, key)
            found += [(prefix + subkey, name) for subkey in subkeys]
        if self.event_classes & EVENT_SUBKEYSPACE_EVENT:
            found.append((b"__subkeyspaceevent@%d__:%b|%b" % (db, name, key), listing))
        return found


class PubSub(Component):
    """All channels and patterns with their subscribers, and the commands for them."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        # Only channels and patterns with subscribers are kept here.
        self.channels: dict[bytes, Subscribers] = {}
        self.patterns: dict[bytes, ChannelPattern] = {}
        self.shard_channels: dict[bytes, Subscribers] = {}
        self.routed = RoutedSubscribers()  # a node of a managed cluster installs its own
        self._config = server.config
        # Callbacks that receive a shard channel, a message and the number of its recipients.
        self.on_shard_message: list[Callable[[bytes, bytes, int], None]] = []
        # Callbacks for each subscribe and unsubscribe. They receive the client, the subscription's
        # kind and name, and its current subscribers.
        self.on_change: list[Callable[[Session, int, bytes, Subscribers], None]] = []
        # Callbacks that receive a client before its SUBSCRIBE or PSUBSCRIBE is confirmed.
        self.on_subscribed: list[Callable[[Session], None]] = []
        self.events: EventPublisher | None = None  # set while keyspace events are enabled
        self._config.on_change("notify-keyspace-events", self._configure)
        self._configure()

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def sections(self) -> Sequence[Section]:
        return (Section("Stats", self._collect),)

    def _collect(self) -> Fields:
        return [
            ("pubsub_channels", self._count_names(CHANNEL)),
            ("pubsub_patterns", self._count_names(PATTERN)),
            ("pubsubshard_channels", self._count_names(SHARD_CHANNEL)),
        ]

    def _configure(self) -> None:
        letters = self._config.text("notify-keyspace-events")
        keyspace = self.engine.keyspace
        if self.events is not None:
            keyspace.unobserve(self.events)
            self.events = None
        if classes := parse_event_classes(letters):
            self.events = EventPublisher(self, classes)
            keyspace.observe(self.events)

    # Messages.

    def publish(self, channel: bytes, message: bytes) -> int:
        """Send ``message`` to the subscribers of ``channel``. Return how many times it was sent.

        A client receives a message once for its subscription to the channel and once for each
        matching pattern.
        """
        count = 0
        subscribers = self.channels.get(channel)
        if subscribers is not None:
            count = len(subscribers)
            send_all(subscribers, b"3\r\n$7\r\nmessage\r\n", [channel, message])
        if self.patterns:
            for pattern in self.patterns.values():
                if pattern.matches(channel):
                    count += len(pattern.subscribers)
                    send_all(
                        pattern.subscribers,
                        b"4\r\n$8\r\npmessage\r\n",
                        [pattern.text, channel, message],
                    )
        return count

    def publish_to_each(self, channel: bytes, make_message: Callable[[Session], bytes]) -> None:
        """Send each subscriber of ``channel`` what ``make_message`` returns for it, if any."""
        for session in self.channels.get(channel, ()):
            if message := make_message(session):
                send_all({session: None}, b"3\r\n$7\r\nmessage\r\n", [channel, message])
        for pattern in self.patterns.values():
            for session in pattern.subscribers if pattern.matches(channel) else ():
                if message := make_message(session):
                    texts = [pattern.text, channel, message]
                    send_all({session: None}, b"4\r\n$8\r\npmessage\r\n", texts)

    def publish_shard(self, channel: bytes, message: bytes) -> int:
        """Send ``message`` to the subscribers of a shard channel. Return their number."""
        subscribers = self.shard_channels.get(channel)
        if subscribers is None:
            return 0
        send_all(subscribers, b"3\r\n$8\r\nsmessage\r\n", [channel, message])
        for notify in self.on_shard_message:
            notify(channel, message, len(subscribers))
        return len(subscribers)

    def _hold_back(self, ctx: Session, argv: list[bytes]) -> int:
        """Defer a message until the caller's tentative changes are committed.

        Tentative changes may still be rolled back (:mod:`sentrio.node.engine.tentative`).
        Returns the number of receivers, which is the command's reply.
        """
        undo_log = self.engine.keyspace.undo_log
        assert undo_log is not None
        self.engine.tentative.hold(ctx, undo_log, argv)
        return self.count_receivers(argv)

    def count_receivers(self, argv: list[bytes]) -> int:
        """Return the reply to PUBLISH or SPUBLISH, without sending the message."""
        channel = argv[1]
        kind = find_kind(argv[0])
        count = len(self.find_subscribers(kind, channel)) + self.routed.count_receivers(
            kind, channel
        )
        if kind == SHARD_CHANNEL:
            return count
        for pattern in self.patterns.values():
            if pattern.matches(channel):
                count += len(pattern.subscribers)
        return count

    def _propagate(self, ctx: Session, argv: list[bytes], count: int) -> None:
        """Forward a published message to the replicas, or in a cluster to the other nodes.

        ``count`` is the number of clients, here or at routers, that received the message.
        """
        if self.engine.cluster is None:
            self.engine.propagation.log_message(argv)
        else:
            is_sent = self.engine.cluster.publish(argv, find_kind(argv[0]) == SHARD_CHANNEL)
            self.engine.recorder.note_message(ctx, is_sent or count > 0)

    # Subscriptions.

    def find_subscribers(self, kind: int, name: bytes) -> Subscribers:
        """Return this server's clients that have a subscription."""
        if kind == PATTERN:
            return self.patterns[name].subscribers if name in self.patterns else {}
        return (self.channels if kind == CHANNEL else self.shard_channels).get(name, {})

    def _get_own_names(self, kind: int) -> Collection[bytes]:
        if kind == PATTERN:
            return self.patterns
        return self.channels if kind == CHANNEL else self.shard_channels

    def _list_names(self, kind: int) -> list[bytes]:
        return list(dict.fromkeys([*self._get_own_names(kind), *self.routed.get_names(kind)]))

    def _count_names(self, kind: int) -> int:
        few, many = self._get_own_names(kind), self.routed.get_names(kind)
        if len(few) > len(many):
            few, many = many, few
        return len(many) + len([name for name in few if name not in many])

    def _list(self, ctx: Session, kind: int, argv: list[bytes]) -> Reply:
        if len(argv) > 3:
            raise subcommand_error(argv)
        matches = glob.compile(argv[2]) if len(argv) == 3 else None
        names = [name for name in self._list_names(kind) if not _is_hidden(ctx, name)]
        return [name for name in names if matches is None or matches(name)]

    def _count(self, ctx: Session, kind: int, argv: list[bytes]) -> Reply:
        """Return each channel's name, followed by its number of subscribers.

        All nodes know the routers' subscribers. Cluster clients add up the nodes' replies, so only
        the owner of the channel's slot counts these. A router gets both numbers from every node.
        """
        cluster = self.engine.cluster
        counts: list[Reply] = []
        for channel in argv[2:]:
            own = 0 if _is_hidden(ctx, channel) else len(self.find_subscribers(kind, channel))
            routed = self.routed.count_subscribers(kind, channel)
            if ctx.info.name == ROUTER_NAME:
                counts += (channel, own, routed)
            elif (
                cluster is None
                or serves_router(ctx)
                or cluster.owns_slot(cluster.find_slot(channel))
            ):
                counts += (channel, own + routed)
            else:
                counts += (channel, own)
        return counts

    def subscribe(self, session: Session, channel: bytes) -> None:
        """Subscribe a client to a channel."""
        if channel not in session.subscriptions.channels:
            session.subscriptions.channels[channel] = None
            self.channels.setdefault(channel, {})[session] = None
            begin_subscription(session, channel)
            for notify in self.on_change:
                notify(session, CHANNEL, channel, self.channels[channel])

    def unsubscribe(self, session: Session, channel: bytes) -> None:
        """Unsubscribe a client from a channel."""
        if channel in session.subscriptions.channels:
            del session.subscriptions.channels[channel]
            _remove(self.channels, channel, session)
            end_subscription(session, channel)
            for notify in self.on_change:
                notify(session, CHANNEL, channel, self.channels.get(channel, {}))

    def subscribe_pattern(self, session: Session, text: bytes) -> None:
        """Subscribe a client to all channels that match a pattern."""
        if text not in session.subscriptions.patterns:
            session.subscriptions.patterns[text] = None
            pattern = self.patterns.get(text)
            if pattern is None:
                pattern = self.patterns[text] = ChannelPattern(text)
            pattern.subscribers[session] = None
            begin_subscription(session, text)
            for notify in self.on_change:
                notify(session, PATTERN, text, pattern.subscribers)

    def unsubscribe_pattern(self, session: Session, text: bytes) -> None:
        """Unsubscribe a client from a pattern."""
        if text in session.subscriptions.patterns:
            del session.subscriptions.patterns[text]
            pattern = self.patterns[text]
            del pattern.subscribers[session]
            if not pattern.subscribers:
                del self.patterns[text]
            end_subscription(session, text)
            for notify in self.on_change:
                notify(session, PATTERN, text, pattern.subscribers)

    def subscribe_shard(self, session: Session, channel: bytes) -> None:
        """Subscribe a client to a shard channel."""
        if channel not in session.subscriptions.shard_channels:
            session.subscriptions.shard_channels[channel] = None
            self.shard_channels.setdefault(channel, {})[session] = None
            begin_subscription(session, channel)
            for notify in self.on_change:
                notify(session, SHARD_CHANNEL, channel, self.shard_channels.get(channel, {}))

    def unsubscribe_shard(self, session: Session, channel: bytes) -> None:
        """Unsubscribe a client from a shard channel."""
        if channel in session.subscriptions.shard_channels:
            del session.subscriptions.shard_channels[channel]
            _remove(self.shard_channels, channel, session)
            end_subscription(session, channel)
            for notify in self.on_change:
                notify(session, SHARD_CHANNEL, channel, self.shard_channels.get(channel, {}))

    def end_shard_channel(self, channel: bytes) -> None:
        """Unsubscribe all clients from a shard channel, and notify them."""
        for session in list(self.shard_channels.get(channel, ())):
            self.unsubscribe_shard(session, channel)
            session.send(
                confirm(
                    session, b"sunsubscribe", channel, len(session.subscriptions.shard_channels)
                )
            )

    def session_closed(self, session: Session) -> None:
        if session.gate & GATE_SUBSCRIBED:
            self.session_reset(session)

    def session_reset(self, session: Session) -> None:
        """Unsubscribe the client from everything, without notifying it."""
        for channel in list(session.subscriptions.channels):
            self.unsubscribe(session, channel)
        for text in list(session.subscriptions.patterns):
            self.unsubscribe_pattern(session, text)
        for channel in list(session.subscriptions.shard_channels):
            self.unsubscribe_shard(session, channel)

    # Commands.

    @GROUP.command(
        "subscribe",
        -2,
        SUBSCRIBING,
        traits="subscribes allow_subscribed",
        since="2.0.0",
        complexity="O(N) for N channels",
        summary="Subscribes to channels.",
        syntax="channel [channel ...]",
    )
    def subscribe_command(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a confirmation for each channel, with the number of the client's subscriptions."""
        replies = []
        for channel in argv[1:]:
            self.subscribe(ctx, channel)
            replies.append(confirm(ctx, b"subscribe", channel, ctx.subscriptions.count))
        for notify in self.on_subscribed:
            notify(ctx)
        return answer(ctx, replies)

    @GROUP.command(
        "unsubscribe",
        -1,
        SUBSCRIBING,
        traits="unsubscribes allow_subscribed",
        since="2.0.0",
        complexity="O(N) for N channels that the client leaves",
        summary="Unsubscribes from channels, or from all.",
        syntax="[channel [channel ...]]",
    )
    def unsubscribe_command(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a confirmation per channel, or one with a null name if there are no channels."""
        replies = []
        for channel in argv[1:] or list(ctx.subscriptions.channels):
            self.unsubscribe(ctx, channel)
            replies.append(confirm(ctx, b"unsubscribe", channel, ctx.subscriptions.count))
        if not replies:
            replies.append(confirm(ctx, b"unsubscribe", None, ctx.subscriptions.count))
        return answer(ctx, replies)

    @GROUP.command(
        "psubscribe",
        -2,
        SUBSCRIBING,
        traits="subscribes allow_subscribed",
        since="2.0.0",
        complexity="O(N) for patterns of N bytes in all",
        summary="Subscribes to all channels that match patterns.",
        syntax="<pattern> [<pattern> ...]",
    )
    def psubscribe_command(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Subscribe to the patterns, and return a confirmation for each, as SUBSCRIBE does."""
        replies = []
        for text in argv[1:]:
            self.subscribe_pattern(ctx, text)
            replies.append(confirm(ctx, b"psubscribe", text, ctx.subscriptions.count))
        for notify in self.on_subscribed:
            notify(ctx)
        return answer(ctx, replies)

    @GROUP.command(
        "punsubscribe",
        -1,
        SUBSCRIBING,
        traits="unsubscribes allow_subscribed",
        since="2.0.0",
        complexity="O(N) for N patterns that the client leaves",
        summary="Unsubscribes from patterns, or from all.",
        syntax="[pattern [pattern ...]]",
    )
    def punsubscribe_command(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Unsubscribe from the patterns, and return confirmations as UNSUBSCRIBE does."""
        replies = []
        for text in argv[1:] or list(ctx.subscriptions.patterns):
            self.unsubscribe_pattern(ctx, text)
            replies.append(confirm(ctx, b"punsubscribe", text, ctx.subscriptions.count))
        if not replies:
            replies.append(confirm(ctx, b"punsubscribe", None, ctx.subscriptions.count))
        return answer(ctx, replies)

    @GROUP.command(
        "ssubscribe",
        -2,
        SUBSCRIBING,
        keys=[KeySpec("not_key", last=-1)],
        traits="subscribes allow_subscribed",
        since="7.0.0",
        complexity="O(N) for N shard channels",
        summary="Subscribes to shard channels.",
        syntax="shardchannel [shardchannel ...]",
    )
    def ssubscribe_command(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return confirmations as SUBSCRIBE does, but count only shard channels."""
        replies = []
        for channel in argv[1:]:
            self.subscribe_shard(ctx, channel)
            replies.append(
                confirm(ctx, b"ssubscribe", channel, len(ctx.subscriptions.shard_channels))
            )
        return answer(ctx, replies)

    @GROUP.command(
        "sunsubscribe",
        -1,
        SUBSCRIBING,
        keys=[KeySpec("not_key", last=-1)],
        traits="unsubscribes allow_subscribed",
        since="7.0.0",
        complexity="O(N) for N shard channels that the client leaves",
        summary="Unsubscribes from shard channels, or from all.",
        syntax="[shardchannel [shardchannel ...]]",
    )
    def sunsubscribe_command(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return confirmations as UNSUBSCRIBE does, but count only shard channels."""
        replies = []
        for channel in argv[1:] or list(ctx.subscriptions.shard_channels):
            self.unsubscribe_shard(ctx, channel)
            replies.append(
                confirm(ctx, b"sunsubscribe", channel, len(ctx.subscriptions.shard_channels))
            )
        if not replies:
            replies.append(confirm(ctx, b"sunsubscribe", None, 0))
        return answer(ctx, replies)

    @GROUP.command(
        "publish",
        3,
        "pubsub loading stale fast may_replicate",
        traits="batchable publishes always_writes",
        intercepted_by="sentinel_hello",
        since="2.0.0",
        complexity="O(R+P) for R receivers and P distinct patterns that have subscribers",
        summary="Publishes a message to a channel.",
        syntax="channel message",
    )
    def publish_command(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the number of receivers here and at routers, or everywhere if a router asks."""
        if argv[1] == HELLO_CHANNEL:
            check_hello(ctx)
        if self.engine.keyspace.undo_log is not None:
            count = self._hold_back(ctx, argv)
        else:
            count = self.publish(argv[1], argv[2]) + self.routed.publish(CHANNEL, argv[1], argv[2])
            self._propagate(ctx, argv, count)
        cluster = self.engine.cluster
        return count if cluster is None else count + cluster.count_receivers(ctx, argv[1])

    @GROUP.command(
        "spublish",
        3,
        "pubsub loading stale fast may_replicate",
        keys=[KeySpec("not_key")],
        since="7.0.0",
        complexity="O(R) for R receivers",
        summary="Publishes a message to a shard channel.",
        syntax="shardchannel message",
    )
    def spublish_command(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return how many clients of this server or of routers the message was sent to."""
        if self.engine.keyspace.undo_log is not None:
            return self._hold_back(ctx, argv)
        count = self.publish_shard(argv[1], argv[2])
        count += self.routed.publish(SHARD_CHANNEL, argv[1], argv[2])
        self._propagate(ctx, argv, count)
        return count

    @GROUP.command(
        "pubsub|channels",
        -2,
        INSPECTING,
        across_shards="live_masters",
        merge="union",
        since="2.8.0",
        complexity="O(N) for N channels that have subscribers, however few match",
        summary="Lists the channels that have subscribers.",
        syntax="[pattern]",
    )
    def list_channels(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the names of the channels with subscribers."""
        return self._list(ctx, CHANNEL, argv)

    @GROUP.command(
        "pubsub|numsub",
        -2,
        INSPECTING,
        across_shards="live_masters",
        merge="subscribers",
        since="2.8.0",
        complexity="O(N) for N given channels",
        summary="Returns the number of subscribers of channels.",
        syntax="[channel [channel ...]]",
    )
    def count_subscribers(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a flat list of each channel's name followed by its number of subscribers."""
        return self._count(ctx, CHANNEL, argv)

    @GROUP.command(
        "pubsub|numpat",
        2,
        INSPECTING,
        across_shards="live_masters",
        merge="patterns",
        since="2.8.0",
        complexity="O(1)",
        summary="Returns the number of distinct subscribed patterns.",
    )
    def count_patterns(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the number of distinct patterns, not of clients.

        A router gets the patterns' SHA-1 digests instead, so that it can count a pattern only once
        if several masters have it.
        """
        if ctx.info.name == ROUTER_NAME:
            return [hashlib.sha1(pattern).digest() for pattern in self._list_names(PATTERN)]
        return self._count_names(PATTERN)

    @GROUP.command(
        "pubsub|shardchannels",
        -2,
        INSPECTING,
        across_shards="live_masters",
        merge="union",
        since="7.0.0",
        complexity="O(N) for N shard channels that have subscribers, however few match",
        summary="Lists the shard channels that have subscribers.",
        syntax="[pattern]",
    )
    def list_shard_channels(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the names of the shard channels with subscribers."""
        return self._list(ctx, SHARD_CHANNEL, argv)

    @GROUP.command(
        "pubsub|shardnumsub",
        -2,
        INSPECTING,
        across_shards="live_masters",
        merge="subscribers",
        since="7.0.0",
        complexity="O(N) for N given shard channels",
        summary="Returns the number of subscribers of shard channels.",
        syntax="[shardchannel [shardchannel ...]]",
    )
    def count_shard_subscribers(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a flat list of each shard channel's name followed by its subscriber count."""
        return self._count(ctx, SHARD_CHANNEL, argv)

    @GROUP.command(
        "pubsub|help",
        2,
        "loading stale",
        since="6.2.0",
        complexity="O(1)",
        summary="Lists the subcommands of PUBSUB.",
    )
    def help(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return [Status(line.encode()) for line in HELP]


def send_all(subscribers: Subscribers, head: bytes, texts: list[bytes]) -> None:
    """Send an array (RESP2) or a push (RESP3) to all ``subscribers``.

    The message consists of the type byte, the already encoded ``head``, and then ``texts`` as bulk
    strings.
    """
    body = head + b"".join([b"$%d\r\n%b\r\n" % (len(text), text) for text in texts])
    array = b"*" + body
    push = b""
    for session in subscribers:
        if session.protocol == 2:
            session.send(array)
        else:
            push = push or b">" + body
            session.send(push)


def confirm(session: Session, kind: bytes, name: bytes | None, count: int) -> bytes:
    """Return the encoded confirmation of SUBSCRIBE and similar commands for one channel."""
    mark = b"*" if session.protocol == 2 else b">"
    label = b"3\r\n$%d\r\n%b\r\n" % (len(kind), kind)
    return mark + label + encode(name, session.protocol) + b":%d\r\n" % count


def answer(session: Session, replies: list[bytes]) -> Reply:
    """Reply with subscription confirmations, which are sent even if CLIENT REPLY is off."""
    wire = b"".join(replies)
    if not session.gate & GATE_REPLY:
        return Encoded(wire)
    session.out.append(wire)
    return NO_REPLY


def begin_subscription(session: Session, name: bytes) -> None:
    """Account for a subscription that has been added to one of the session's lists."""
    session.subscriptions.memory += len(name) + CHANNEL_MEMORY
    session.set_gate(GATE_SUBSCRIBED, True)


def end_subscription(session: Session, name: bytes) -> None:
    """Account for a subscription that has been removed from one of the session's lists."""
    session.subscriptions.memory -= len(name) + CHANNEL_MEMORY
    if session.subscriptions.is_empty:
        session.set_gate(GATE_SUBSCRIBED, False)


def _remove(channels: dict[bytes, Subscribers], channel: bytes, session: Session) -> None:
    subscribers = channels[channel]
    del subscribers[session]
    if not subscribers:
        del channels[channel]


def find_kind(command_name: bytes) -> int:
    """Return the kind of channel that PUBLISH or SPUBLISH sends to."""
    return SHARD_CHANNEL if command_name.lower() == b"spublish" else CHANNEL


def _is_hidden(ctx: Session, channel: bytes) -> bool:
    """Return whether PUBSUB omits a channel, because a router's clients see no sentinels."""
    return channel == HELLO_CHANNEL and serves_router(ctx)
