"""The shop's load as cluster clients send it: split by slot, and straight to the masters."""

from __future__ import annotations

import functools
import itertools
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from bench.cost.operation import array
from bench.crowd import SPARE_FILES, allow_files
from bench.exchanges import Address, Consumers, RoundTrip
from bench.shop.catalogue import VALUE, ShopRequest
from bench.shop.load import POOL_SIZE, Latencies, OpenLoad, Shopper
from bench.shop.redis_cluster import SlotMap
from sentrio.node.protocol.slots import key_slot
from tests.support.clients.wire import encode

# This suffices, since no argument of the shop's commands has an asterisk or a line break.
_COMMAND: Final = re.compile(rb"\*[^*]+")


class _SlotCommand(NamedTuple):
    """An encoded command for one slot, the pattern of its reply, and what its groups must match."""

    key: bytes
    data: bytes
    reply: bytes
    groups: Sequence[bytes]


@dataclass(slots=True)
class _ClusterClient:
    """A connection to each master, and how many of them still owe replies."""

    shoppers: list[Shopper]
    waiting_count: int = 0


class ClusterLoad(OpenLoad):
    """Clients that each have a connection to every master, and send one request at a time.

    They follow no redirection, so the load fails if a slot moves or a master is replaced.
    """

    def __init__(
        self, slot_map: SlotMap, requests: Sequence[ShopRequest], clients: int = POOL_SIZE
    ) -> None:
        allow_files(clients * len(slot_map.masters) + SPARE_FILES)
        self._slot_map = slot_map
        self._parts = {each.data: split_request(each, slot_map) for each in requests}
        self._clients: dict[Shopper, _ClusterClient] = {}  # by each of their connections
        super().__init__(slot_map.masters[0], requests, clients)

    def _add_client(self, address: Address) -> Shopper:
        client = _ClusterClient(list(map(super()._add_client, self._slot_map.masters)))
        self._clients |= dict.fromkeys(client.shoppers, client)
        return client.shoppers[0]

    def _find_server(self, kind: Consumers, address: Address) -> Address:
        return self._slot_map.masters[self._slot_map.find_master(_list_words(kind.request)[1])]

    def _send(self, request: ShopRequest, arrival: float) -> None:
        client, parts = self._clients[self._free.pop()], self._parts[request.data]
        client.waiting_count = len(parts)
        for master, part in parts.items():
            self._send_on(client.shoppers[master], part, arrival)

    def _receive_replies(self, shopper: Shopper, latencies: Latencies) -> None:
        client = self._clients[shopper]
        # Only the last part gives the request its latency, but an error counts in any part.
        is_last = client.waiting_count == 1
        shopper.receive(latencies if is_last else Latencies(errors=latencies.errors))
        if not shopper.pending:
            client.waiting_count -= 1
            if is_last:
                self._free.append(shopper)


def split_request(request: ShopRequest, slot_map: SlotMap) -> dict[int, ShopRequest]:
    """Return the pipeline that each master gets, by its position in the slot map."""
    shares = defaultdict(list)
    for command in _split_by_slot(request):
        shares[slot_map.find_master(command.key)].append(command)
    parts = {}
    for master, commands in shares.items():
        data = b"".join(each.data for each in commands)
        trip = _expect_replies(*(each.reply for each in commands))
        groups = tuple(group for each in commands for group in each.groups)
        parts[master] = ShopRequest(data, request.kind, trip, groups, b"%" in data)
    return parts


def _split_by_slot(request: ShopRequest) -> Iterator[_SlotCommand]:
    commands, groups = _COMMAND.findall(request.data), iter(request.groups)
    if request.kind.is_transaction:
        commands = commands[1:-1]
    for data, reply in zip(commands, request.kind.replies, strict=True):
        name, *arguments = _list_words(data)
        checked = list(itertools.islice(groups, reply.count(VALUE)))
        if name == b"MGET":
            yield from _split_mget(arguments, checked)
        else:
            yield _SlotCommand(arguments[2 if name == b"EVAL" else 0], data, reply, checked)


def _split_mget(keys: Sequence[bytes], groups: Sequence[bytes]) -> Iterator[_SlotCommand]:
    slots = defaultdict(list)
    for key, group in zip(keys, groups, strict=True):
        slots[key_slot(key)].append((key, group))
    for pairs in slots.values():
        names, checked = zip(*pairs, strict=True)
        yield _SlotCommand(
            names[0], encode(["MGET", *names]), array(*[VALUE] * len(names)), checked
        )


@functools.cache
def _expect_replies(*replies: bytes) -> RoundTrip:
    return RoundTrip(b"", re.compile(b"".join(replies)), len(replies))


def _list_words(command: bytes) -> list[bytes]:
    return command.split(b"\r\n")[2::2]
