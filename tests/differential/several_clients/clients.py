"""Clients that are connected to a router and to Redis, and compare what both send them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from sentrio.node.engine.command import READONLY
from sentrio.testing import wait_until
from tests.differential.pair import Pair, as_multiset, members_of, plain
from tests.differential.several_clients.requests import ALL_KEYS, DrawnRequest
from tests.support.clients.wire import Client, Error, Push, Reply, client_id, encode

# Calls each request, which its length precedes in ARGV. Lua's arrays end at the first nil.
CALLING_SCRIPT: Final = """
local replies, at = {}, 1
while ARGV[at] do
    local last = at + ARGV[at]
    replies[#replies + 1] = {redis.pcall(unpack(ARGV, at + 1, last))}
    at = last + 1
end
return replies
"""
PUSHES: Final = (b"invalidate", b"message", b"pmessage", b"smessage")


class RequestUnit:
    """Requests that take effect at once. ``form`` is "command", "multi" or "script"."""

    def __init__(
        self, form: str, requests: list[DrawnRequest], declared: Sequence[str] = ()
    ) -> None:
        self.form = form
        self.requests = requests
        self.lines = [each.words for each in requests]
        if form == "multi":
            self.lines = [["MULTI"], *self.lines, ["EXEC"]]
        elif form == "script":
            words = [word for line in self.lines for word in (str(len(line)), *line)]
            # A router remembers where each script runs, so tell the scripts apart.
            text = f"{CALLING_SCRIPT}-- {len(words)}"
            self.lines = [["EVAL", text, str(len(declared)), *declared, *words]]

    def split(self, reply: Reply) -> list[Reply]:
        """Return the reply to each request, given the reply to the last line."""
        if self.form == "command" or not isinstance(reply, list):
            return [reply] * len(self.requests)
        return reply if self.form == "multi" else [members_of(each)[0] for each in reply]


def make_command(*words: str) -> RequestUnit:
    """Return the unit of a single command."""
    return RequestUnit("command", [DrawnRequest([*words])])


class ComparingClient:
    """A client of both servers. Its methods raise Difference."""

    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        self.sides = (pair.ours, pair.theirs)
        self.pushes: dict[Client, list[Push]] = {side: [] for side in self.sides}

    def send(self, units: list[RequestUnit]) -> None:
        """Send a pipeline to both servers."""
        self.pair.transcript.append(f"{self.pair.name} sends {len(units)} at once")
        for side in self.sides:
            side.send_raw(b"".join(encode(line) for unit in units for line in unit.lines))

    def receive(self, units: list[RequestUnit]) -> list[DrawnRequest]:
        """Compare the replies to a pipeline, and return the requests that have succeeded."""
        succeeded = []
        for unit in units:
            ours, theirs = ([self._read(side) for _ in unit.lines] for side in self.sides)
            if unit.form != "command":
                self.pair.transcript.append(f"{unit.form} of {len(unit.requests)}")
            if ours[:-1] != theirs[:-1]:
                raise self.pair.fail(f"the commands are queued differently: {ours}, {theirs}")
            replies = zip(unit.requests, unit.split(ours[-1]), unit.split(theirs[-1]), strict=True)
            for request, one, other in replies:
                self.pair.note([word[-24:].encode() for word in request.words[:20]], one, other)
                normalise = as_multiset if request.is_unordered else plain
                if normalise(one) != normalise(other):
                    raise self.pair.fail(f"the replies to {request.words[0]} differ")
                if not isinstance(one, Error):
                    succeeded.append(request)
        return succeeded

    def run(self, units: list[RequestUnit]) -> list[DrawnRequest]:
        """Do :meth:`send` and :meth:`receive`."""
        self.send(units)
        return self.receive(units)

    def _read_any(self, side: Client, what: str) -> Reply:
        try:
            return side.read()
        except TimeoutError:
            raise self.pair.fail(f"{self.pair.name} does not get {what}") from None

    def _read(self, side: Client) -> Reply:
        while isinstance(reply := self._read_any(side, "a reply"), Push):
            if reply.items[0] not in PUSHES:
                break
            self.pushes[side].append(reply)
        return reply

    def take_expected(self) -> list[Push]:
        """Return all that Redis has pushed since the last call."""
        theirs = self.pair.theirs
        theirs.send("PING")
        self._read(theirs)
        pushes, self.pushes[theirs] = self.pushes[theirs], []
        return pushes

    def take_push(self, what: str) -> Push:
        """Wait for the router's next push, which should be ``what``."""
        ours = self.pair.ours
        push = self.pushes[ours].pop(0) if self.pushes[ours] else self._read_any(ours, what)
        assert isinstance(push, Push), push
        return push


class ComparingSubscriber(ComparingClient):
    """A client that must get exactly the messages that Redis sends."""

    def check(self, has_flushed: bool) -> None:
        """Compare the new messages. Events are ordered by key, and after a flush by channel."""

        def find_sequence(push: Push) -> str:
            channel = repr(push.items[:-1])
            return channel if has_flushed or "__keyspace" in channel else ""

        theirs = self.take_expected()
        ours = [self.take_push(f"all of the messages {theirs}") for _ in theirs]
        for one, other in zip(*(sorted(x, key=find_sequence) for x in (ours, theirs)), strict=True):
            if one != other:
                raise self.pair.fail(f"{self.pair.name} gets {one} instead of {other}")


class ComparingCache(ComparingClient):
    """A tracking client, which must not keep a key that Redis invalidates.

    The router may invalidate a key early, if a request was to change it. Then it owes no further
    invalidation until the client has read the key again.
    """

    def __init__(self, pair: Pair, options: list[str]) -> None:
        super().__init__(pair)
        self._options = options
        self._cached: set[str] = set()
        self._fresh: set[str] = set()  # the keys that it has read since the last check
        self.run([make_command("CLIENT", "TRACKING", "ON", *options)])

    def read_through(self, units: list[RequestUnit], makes_choice: bool) -> None:
        """Run a pipeline. With ``makes_choice``, CLIENT CACHING precedes each unit, if it can."""
        is_tracked = "OPTIN" not in self._options
        if makes_choice and {"OPTIN", "OPTOUT"} & {*self._options}:
            choice = make_command("CLIENT", "CACHING", "NO" if is_tracked else "YES")
            units = [each for unit in units for each in (choice, unit)]
            is_tracked = not is_tracked
        for request in self.run(units):
            if request.has_flag(READONLY) and is_tracked:
                self._fresh.update(request.keys)
            if "NOLOOP" in self._options and may_change(request):
                self._fresh.difference_update(request.keys)
                self._cached.difference_update(request.keys)

    def check(self, written: set[str]) -> None:
        """Wait for the invalidations that are due. Only ``written`` keys may have any."""
        due = {key for push in self.take_expected() for key in _list_invalidated(push)}
        if "BCAST" not in self._options:
            due &= self._cached
        self._cached |= self._fresh
        self._fresh = set()
        while due or self.pushes[self.pair.ours] or self.pair.ours.has_input():
            keys = {*_list_invalidated(self.take_push(f"an invalidation of {sorted(due)}"))}
            if not keys <= written:
                raise self.pair.fail(
                    f"{self.pair.name} has needless invalidations: {keys - written}"
                )
            due -= keys
            self._cached -= keys


def may_change(request: DrawnRequest) -> bool:
    """Return whether a request may change its keys. PFCOUNT stores its result."""
    return not request.has_flag(READONLY) or request.words[0] == "PFCOUNT"


def _list_invalidated(push: Push) -> Iterable[str]:
    keys = push.items[1]
    return [key.decode() for key in members_of(keys) if isinstance(key, bytes)] or ALL_KEYS


class ComparingWaiter(ComparingClient):
    """A client that sends blocking commands. ``request`` is the one on which it is blocked."""

    def __init__(self, pair: Pair, admin: Pair) -> None:
        super().__init__(pair)
        self.request: DrawnRequest | None = None
        self._admins = {pair.ours: admin.ours, pair.theirs: admin.theirs}
        self._ids = {side: client_id(side) for side in self.sides}

    def _is_blocked(self, side: Client) -> bool:
        return " flags=b" in repr(self._admins[side]("CLIENT", "LIST", "ID", self._ids[side]))

    def block(self, request: DrawnRequest) -> None:
        """Send a request, and wait until each server has answered it or has blocked the client."""
        self.request = request
        self.send([make_command(*request.words)])
        self.pair.transcript.append(" ".join(request.words))
        wait_until(lambda: all(side.has_input() or self._is_blocked(side) for side in self.sides))
        self.check()

    def unblock(self) -> None:
        """End the wait with CLIENT UNBLOCK."""
        if [self._admins[x]("CLIENT", "UNBLOCK", self._ids[x]) for x in self.sides] != [1, 1]:
            raise self.pair.fail(f"{self.pair.name} is no longer blocked")
        self.check()

    def check(self) -> None:
        """Compare the replies if Redis has ended the wait. Otherwise there must be none."""
        if self.request is None:
            return
        if not self._is_blocked(self.pair.theirs):
            self.receive([make_command(*self.request.words)])
            self.request = None
        elif self.pair.ours.has_input():
            raise self.pair.fail(f"{self.pair.name} is woken with {self.pair.ours.read()!r}")
