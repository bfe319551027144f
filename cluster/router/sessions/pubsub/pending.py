"""Keeps a message from overtaking an earlier change of subscriptions in the same process.

Changes reach the nodes through the feeds, and messages through other connections. So a request
waits in the router if it may publish to a channel whose subscribers the masters do not know yet.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client, PostponedCall
from sentrio.node.engine.command import MAY_REPLICATE, MODULE, PUBSUB, READONLY, WRITE, Command
from sentrio.node.protocol import pattern as glob
from sentrio.node.services.routed_subscribers import PATTERN

# A channel or a pattern can match keyspace events only if it begins with one of these.
EVENT_PREFIXES: Final = (b"__", b"*", b"?", b"[", b"\\", b"_*", b"_?", b"_[", b"_\\")


class _HeldRequest:
    """A request that waits until the masters have ``version``.

    The version is final once the postponed commands up to the number ``earlier`` have run.
    """

    def __init__(self, postponed: PostponedCall, earlier: int, version: int) -> None:
        self.postponed = postponed
        self.earlier = earlier
        self.version = version


class _PostponedChange:
    """A change of subscriptions that is postponed, for example while ACL rules are fetched."""

    def __init__(self, client: Client, call: Call, number: int, since_ns: int) -> None:
        self.number = number
        self.since_ns = since_ns
        self._client = client
        self._has_events = _names_events(call.argv)
        self._checked = 0  # the number of pipelined requests that `_has_events` covers

    def concerns_events(self) -> bool:
        """Return whether it, or a request behind it, may name a channel of keyspace events."""
        backlog = self._client.connection.backlog
        if not self._has_events and len(backlog) > self._checked:
            self._has_events = any(map(_names_events, islice(backlog, self._checked, None)))
            self._checked = len(backlog)
        return self._has_events


def _names_events(argv: list[bytes]) -> bool:
    return any(word.startswith(EVENT_PREFIXES) for word in argv)


class PendingChanges:
    """The changes of subscriptions that a master may lack, and the requests that wait for them.

    ``is_active`` is False while there are none.
    """

    def __init__(self) -> None:
        self.is_active = False
        self._version = 0  # the version of the subscriptions that has the latest change
        self._event_version = 0  # the same for changes that concern keyspace events, or 0
        self._channels: dict[bytes, int] = {}  # the version of each channel's latest change
        self._patterns: dict[bytes, tuple[int, Callable[[bytes], bool]]] = {}
        # Others may be pipelined behind such a command, so it counts as a change of every channel.
        self._postponed: dict[Call, _PostponedChange] = {}
        self._number = 0  # of the last such command
        self._held: list[_HeldRequest] = []

    def note_command(self, client: Client, call: Call, now_ns: int) -> None:
        """Note whether SUBSCRIBE or a related command has been postponed instead of executed."""
        if client.session.blocked is not None:
            self._number += 1
            self._postponed.setdefault(call, _PostponedChange(client, call, self._number, now_ns))
            self.is_active = True
        else:
            self._postponed.pop(call, None)

    def note_change(self, kind: int, name: bytes, version: int) -> None:
        """Note that a version of the subscriptions changes the subscribers of a name."""
        self.is_active = True
        self._version = version
        if kind == PATTERN:
            self._patterns[name] = version, glob.compile(name)
        else:
            self._channels[name] = version
        if name.startswith(EVENT_PREFIXES):
            self._event_version = version

    def must_hold(self, client: Client, command: Command, argv: list[bytes]) -> bool:
        """Return whether a request, which does not subscribe, might overtake a change."""
        session = client.session
        if session.marked_requests:
            return False  # it has already waited, behind an earlier request of its pipeline
        if session.transaction is not None:
            return any(self._matches(each.command, each.argv) for each in session.transaction.queue)
        return self._matches(command, argv)

    def _matches(self, command: Command, argv: list[bytes]) -> bool:
        flags = command.flags
        if flags & PUBSUB and flags & MAY_REPLICATE:
            if self._postponed or argv[1] in self._channels:
                return True
            return any(matches(argv[1]) for _, matches in self._patterns.values())
        if flags & (PUBSUB | MAY_REPLICATE) or (flags & MODULE and flags & WRITE):
            return True  # scripts, modules and PUBSUB do not declare their channels
        if not flags & (WRITE | READONLY):  # a read can emit `keymiss` and `expired`
            return False
        if self._event_version:
            return True
        return any(each.concerns_events() for each in self._postponed.values())

    def hold(self, client: Client, call: Call) -> None:
        """Postpone a request until the masters have all changes so far, but no later ones."""
        call.follows_subscriptions = True
        client.session.marked_requests = len(client.connection.backlog)
        earlier = self._number if self._postponed else 0
        self._held.append(_HeldRequest(client.postpone(call), earlier, self._version))

    def release(self, version: int, oldest_ns: int) -> None:
        """Resume the requests that need only ``version``, which the masters have.

        Commands that have been postponed since before ``oldest_ns`` are no longer awaited.
        """
        self._postponed = {
            call: each for call, each in self._postponed.items() if each.since_ns >= oldest_ns
        }
        first = min([each.number for each in self._postponed.values()], default=self._number + 1)
        self._channels = {name: at for name, at in self._channels.items() if at > version}
        self._patterns = {name: each for name, each in self._patterns.items() if each[0] > version}
        if self._event_version <= version:
            self._event_version = 0
        held, self._held = self._held, []
        for request in held:
            if request.earlier:
                request.earlier = request.earlier if request.earlier >= first else 0
                request.version = self._version
            if request.earlier or request.version > version:
                self._held.append(request)
            else:
                request.postponed.resume()
        self.is_active = self._version > version or len(self._postponed) > 0
