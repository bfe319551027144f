"""Declarations of commands. Each one decorates the command's handler.

The same declaration serves the engine (arity, flags), cluster routing (key positions), ACL
(categories), ``COMMAND INFO`` and ``COMMAND DOCS``, and the generated page of all commands.

The module of a command family has one :class:`Group`, and decorates each handler with
:meth:`Group.command`::

    GROUP = Group("string")

    @GROUP.command("get", 2, "readonly fast", keys=[key("RO access")], since="1.0.0",
                   complexity="O(1)", summary="Returns the value of a key.", syntax="key")
    def get(ctx: Session, argv: list[bytes]) -> Reply:
        ...

A component's handlers are methods, which are decorated in the same way. They are bound to the
component when it is installed.

The declarations follow Redis's ``src/commands/*.json`` and the replies of ``COMMAND INFO``.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeVar

from librt.vecs import vec
from mypy_extensions import i64

from sentrio.node.acl.categories import CATEGORIES
from sentrio.node.engine.blocking_arguments import BlockingArguments
from sentrio.node.engine.interception import Interception
from sentrio.node.engine.reply_marks import ACCESS_COMMITTED, ACCESS_READ, ACCESS_WRITE
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import Error, Reply, ReplyError
from sentrio.node.protocol.traits import parse_traits

# Flags, in the order in which COMMAND INFO lists them.
WRITE: Final = 1 << 0
READONLY: Final = 1 << 1
DENYOOM: Final = 1 << 2
MODULE: Final = 1 << 3
ADMIN: Final = 1 << 4
PUBSUB: Final = 1 << 5
NOSCRIPT: Final = 1 << 6
BLOCKING: Final = 1 << 7
LOADING: Final = 1 << 8
STALE: Final = 1 << 9
SKIP_MONITOR: Final = 1 << 10
SKIP_SLOWLOG: Final = 1 << 11
ASKING: Final = 1 << 12
FAST: Final = 1 << 13
NO_AUTH: Final = 1 << 14
MAY_REPLICATE: Final = 1 << 15
NO_MULTI: Final = 1 << 16
MOVABLEKEYS: Final = 1 << 17
ALLOW_BUSY: Final = 1 << 18
NO_ASYNC_LOADING: Final = 1 << 19
NO_MANDATORY_KEYS: Final = 1 << 20
PROTECTED: Final = 1 << 21
TOUCHES_ARBITRARY_KEYS: Final = 1 << 22
FOLLOWS_LINKS: Final = 1 << 23  # it may use keys that a module's value names (`links.py`)
NEVER_EDITS: Final = 1 << 24  # it may replace a value or its deadline, but changes none in place
CARRIES_VALUE: Final = 1 << 25  # it gives the value of its first key to another key or database

FLAG_NAMES: Final = (
    ("write", WRITE),
    ("readonly", READONLY),
    ("denyoom", DENYOOM),
    ("module", MODULE),
    ("admin", ADMIN),
    ("pubsub", PUBSUB),
    ("noscript", NOSCRIPT),
    ("blocking", BLOCKING),
    ("loading", LOADING),
    ("stale", STALE),
    ("skip_monitor", SKIP_MONITOR),
    ("skip_slowlog", SKIP_SLOWLOG),
    ("asking", ASKING),
    ("fast", FAST),
    ("no_auth", NO_AUTH),
    ("may_replicate", MAY_REPLICATE),
    ("no_mandatory_keys", NO_MANDATORY_KEYS),
    ("protected", PROTECTED),
    ("no_async_loading", NO_ASYNC_LOADING),
    ("no_multi", NO_MULTI),
    ("movablekeys", MOVABLEKEYS),
    ("allow_busy", ALLOW_BUSY),
    ("touches_arbitrary_keys", TOUCHES_ARBITRARY_KEYS),
    ("follows_links", FOLLOWS_LINKS),
    ("never_edits", NEVER_EDITS),
    ("carries_value", CARRIES_VALUE),
)
# Internal flags, which COMMAND INFO does not report.
HIDDEN_FLAGS: Final = (
    MAY_REPLICATE | PROTECTED | TOUCHES_ARBITRARY_KEYS | FOLLOWS_LINKS | NEVER_EDITS | CARRIES_VALUE
)
_FLAGS: Final = dict(FLAG_NAMES)

# The ACL category that all commands of a group belong to.
_GROUP_CATEGORY: Final = {
    "string": "string",
    "list": "list",
    "hash": "hash",
    "set": "set",
    "sorted-set": "sortedset",
    "bitmap": "bitmap",
    "hyperloglog": "hyperloglog",
    "geo": "geo",
    "stream": "stream",
    "transactions": "transaction",
    "connection": "connection",
    "scripting": "scripting",
    "generic": "keyspace",
}


class KeySpec:
    """The positions of a command's keys, as in Redis's key specifications.

    flags     words such as ``RO access``, ``RW update``, ``OW insert``, ``RM delete``, ``not_key``,
              ``incomplete``, ``variable_flags``

    Where the keys begin:

    index     the index of the first argument
    keyword   if given, they begin after this word instead
    start     where the search for ``keyword`` begins; negative: from the end, backwards

    Which arguments are keys, if ``keynum`` is None:

    last      the last key, relative to the first; negative: relative to the end of the arguments
    step      the distance between two keys
    limit     if above 1 and ``last`` is negative, only the first 1/``limit`` of the arguments

    Otherwise:

    keynum    the offset of an argument that holds the number of keys
    first     the offset of the first key

    unknown   The positions can only be found by a ``key_finder``.
    """

    __slots__ = (
        "flags",
        "is_key",
        "notes",
        "index",
        "keyword",
        "start",
        "last",
        "step",
        "limit",
        "keynum",
        "first",
        "unknown",
    )

    def __init__(
        self,
        flags: str,
        *,
        index: int = 1,
        keyword: bytes | None = None,
        start: int = 0,
        last: int = 0,
        step: int = 1,
        limit: int = 0,
        keynum: int | None = None,
        first: int = 0,
        unknown: bool = False,
        notes: str = "",
    ) -> None:
        self.flags: tuple[str, ...] = tuple(flags.split())
        self.is_key = "not_key" not in self.flags  # False for shard channels, routed like keys
        self.notes = notes
        self.index = index
        self.keyword = keyword
        self.start = start
        self.last = last
        self.step = step
        self.limit = limit
        self.keynum = keynum
        self.first = first
        self.unknown = unknown

    def positions(self, argv: list[bytes]) -> list[int]:
        """Return the indices in ``argv`` of the keys that this specification finds.

        Raises ValueError if the key count is not a positive integer, or a key is beyond the end.

        >>> key("OW update", last=-1, step=2).positions(b"MSET a 1 b 2".split())
        [1, 3]
        >>> keys_counted("RO access").positions(b"ZUNION 2 a b WITHSCORES".split())
        [2, 3]
        """
        argc = len(argv)
        begin = self.index
        if self.unknown:
            return []
        if self.keyword is not None:
            begin = self._find_keyword(argv)
            if begin < 0:
                return []
        if self.keynum is not None:
            at = begin + self.keynum
            if at >= argc:
                raise ValueError("no key count")
            count = parse_integer(argv[at])
            if count is None or count < 1:
                raise ValueError("no key count")
            if count > argc:
                raise ValueError("key beyond the arguments")
            begin += self.first
            end = begin + (count - 1) * self.step
        else:
            if begin >= argc:
                return []
            if self.last >= 0:
                end = begin + self.last
            else:
                end = argc + self.last
                if self.limit > 1:
                    end = begin + (argc - begin) // self.limit + self.last
        found: list[int] = []
        while begin <= end:  # under mypyc, several times as fast as `range` with a step
            found.append(begin)
            begin += self.step
        if found and (found[-1] >= argc or found[0] < 1):
            raise ValueError("key beyond the arguments")
        return found

    def _find_keyword(self, argv: list[bytes]) -> int:
        argc = len(argv)
        keyword = self.keyword
        assert keyword is not None
        if self.start >= 0:
            order = range(self.start, argc)
        else:
            order = range(argc + self.start, 0, -1)
        for i in order:
            if argv[i].upper() == keyword:
                return i + 1
        return -1


def key(flags: str, index: int = 1, *, last: int = 0, step: int = 1, notes: str = "") -> KeySpec:
    """Specify the keys from argument ``index`` to ``last`` (relative; negative: from the end)."""
    return KeySpec(flags, index=index, last=last, step=step, notes=notes)


def keys_unknown(flags: str, *, notes: str = "") -> KeySpec:
    """Specify keys that only a ``key_finder`` can find."""
    return KeySpec(flags, unknown=True, notes=notes)


def keys_counted(flags: str, index: int = 1) -> KeySpec:
    """Specify a number of keys at argument ``index`` (numkeys), followed by the keys."""
    return KeySpec(flags, index=index, keynum=0, first=1)


def legacy_range(keys: Sequence[KeySpec]) -> tuple[int, int, int, bool]:
    """Return (first key, last key, step, movablekeys) for clients without key specifications.

    COMMAND INFO reports these values (``populateCommandLegacyRangeSpec`` in server.c). A negative
    last key counts from the end. The numbers are 0 if no key has a fixed position. ``movablekeys``
    is true if the range does not cover all keys.

    >>> legacy_range([key("RW access delete"), key("OW update", 2)])
    (1, 2, 1, False)
    >>> legacy_range([key("OW update"), keys_counted("RO access", 2)])
    (1, 1, 1, True)
    """
    if len(keys) == 1 and _is_simple_range(keys[0]):
        only = keys[0]
        last = only.index + only.last if only.last >= 0 else only.last
        return only.index, last, only.step, "incomplete" in only.flags
    first = last = 0
    movable = False
    for spec in keys:
        if not _is_simple_range(spec) or spec.step != 1 or (last and last != spec.index - 1):
            movable = True
            continue
        movable = movable or "incomplete" in spec.flags
        first = min(first, spec.index) if first else spec.index
        end = spec.index + spec.last if spec.last >= 0 else spec.last
        last = end if end < 0 or last < 0 else max(last, end)
    return first, last, 1 if first else 0, movable


def _is_simple_range(spec: KeySpec) -> bool:
    return not spec.unknown and spec.keyword is None and spec.keynum is None


Handler = Callable[..., Any]
KeyFinder = Callable[[Sequence[bytes]], list[tuple[int, tuple[str, ...]]]]
WaitParser = Callable[[list[bytes], int], BlockingArguments]
F = TypeVar("F", bound=Handler)


class CommandSpec:
    """The static declaration of a command, shared by all engines that install it.

    :meth:`Group.command` describes the fields. ``function`` is None for a container.
    """

    __slots__ = (
        "name",
        "arity",
        "flags",
        "keys",
        "key_finder",
        "strategy",
        "variants",
        "merge",
        "traits",
        "intercepted_by",
        "group",
        "since",
        "complexity",
        "summary",
        "syntax",
        "awaits",
        "categories",
        "tips",
        "history",
        "doc_flags",
        "replaced_by",
        "deprecated_since",
        "function",
        "module",
    )

    def __init__(
        self,
        name: str,
        arity: int,
        flags: int,
        function: Handler | None,
        *,
        keys: Sequence[KeySpec],
        key_finder: KeyFinder | None,
        strategy: Strategy,
        variants: dict[bytes, Strategy],
        merge: str,
        traits: int,
        intercepted_by: Sequence[Interception],
        group: str,
        since: str,
        complexity: str,
        summary: str,
        syntax: str,
        awaits: WaitParser | None,
        categories: frozenset[str],
        tips: Sequence[str],
        history: Sequence[tuple[str, str]],
        deprecated_since: str,
        replaced_by: str,
        doc_flags: Sequence[str],
        module: str,
    ) -> None:
        self.name = name
        self.arity = arity
        self.flags = flags
        self.function = function
        self.keys = tuple(keys)
        self.key_finder = key_finder
        self.strategy = strategy
        self.variants = variants
        self.merge = merge
        self.traits = traits
        self.intercepted_by = tuple(intercepted_by)
        self.group = group
        self.since = since
        self.complexity = complexity
        self.summary = summary
        self.syntax = syntax
        self.awaits = awaits
        self.categories = categories
        self.tips = tuple(tips)
        self.history = tuple(history)
        self.deprecated_since = deprecated_since
        self.replaced_by = replaced_by
        self.doc_flags = tuple(doc_flags)
        self.module = module


HISTOGRAM_BUCKETS: Final = 65
"""The number of buckets in a latency histogram. Their bounds are powers of two."""


def _find_access(name: str, flags: int) -> int:
    # Function libraries count as data, although Redis does not flag these commands as reads.
    if flags & READONLY or name in ("function|list", "function|dump"):
        return ACCESS_READ
    # NO_MANDATORY_KEYS marks the commands that run scripts, which may write.
    return ACCESS_WRITE if flags & (WRITE | NO_MANDATORY_KEYS) else 0


def _reads_only_its_keys(spec: CommandSpec, flags: int) -> bool:
    if not flags & READONLY or spec.strategy is Strategy.SORT:
        return False
    if flags & (NO_MANDATORY_KEYS | TOUCHES_ARBITRARY_KEYS):
        return False
    return len(spec.keys) > 0 and all(each.is_key and not each.unknown for each in spec.keys)


def _find_only_key(spec: CommandSpec) -> int:
    first, last, _, is_movable = legacy_range(spec.keys)
    return first if first == last and not is_movable and spec.keys and spec.keys[0].is_key else 0


def _call_retired(session: object, argv: list[bytes]) -> Reply:
    raise ReplyError(unknown_command(argv).text)


class Command:
    """A command as installed in one engine: its declaration, bound handler and statistics.

    name      in lower case; ``b"container|subcommand"`` for a subcommand
    arity     the length of ``argv``, including the name; -n means at least n
    flags     a combination of WRITE, READONLY and the other flags of this module
    strategy  how it runs when it needs several shards
    traits    a combination of :mod:`sentrio.node.protocol.traits`, including its container's
    access    ACCESS_READ or ACCESS_WRITE if its reply depends on the data, otherwise 0
    mark      the same, or ACCESS_COMMITTED if its reply depends only on the keys that it names
    only_key  the index of its key if it always has exactly one, otherwise 0
    handler   called as ``handler(session, argv)``, see :meth:`Group.command`. It is the declared
              function, within this engine's interceptors for ``spec.intercepted_by``

    ``CommandTable.install`` creates it from a :class:`CommandSpec`. It corresponds to ``struct
    redisCommand``, and its counters appear in INFO commandstats and latencystats.
    """

    __slots__ = (
        "spec",
        "name",
        "arity",
        "flags",
        "strategy",
        "traits",
        "access",
        "mark",
        "only_key",
        "key_kind",
        "reserved_at",
        "handler",
        "_declared_handler",
        "subcommands",
        "lookup",
        "container",
        "word",
        "nanoseconds",
        "histogram",
        "rejected",
        "failed",
    )

    def __init__(self, spec: CommandSpec, handler: Handler, extra_flags: int = 0) -> None:
        self.spec = spec
        self.name: bytes = spec.name.encode()
        self.arity = spec.arity
        self.flags = spec.flags | extra_flags
        self.strategy = spec.strategy
        self.traits = spec.traits
        self.access = _find_access(spec.name, spec.flags)
        self.mark = ACCESS_COMMITTED if _reads_only_its_keys(spec, self.flags) else self.access
        self.only_key = _find_only_key(spec)
        self.key_kind = -1  # how a node of a cluster finds its keys; -1 until the first request
        self.reserved_at = 0  # the level at which it needs the cluster secret (`acl/control.py`)
        self.handler = handler
        self._declared_handler = handler
        self.container: Command | None = None  # the parent of a subcommand
        self.subcommands: dict[bytes, Command] | None = None  # by lower-case name, for containers
        self.lookup: dict[bytes, Command] | None = None  # the same, by upper-case name
        # ``argv[0]`` of the last request for this command. The parser reuses that object for a
        # repeated name, so an identity check can replace the table lookup.
        self.word: bytes | None = None
        # Counters, which CONFIG RESETSTAT clears.
        self.nanoseconds = 0  # the duration of all calls
        # Entry i counts the calls that took at least 2**(i-1) and less than 2**i nanoseconds.
        self.histogram: vec[i64] = vec[i64]([0] * HISTOGRAM_BUCKETS)
        self.rejected = 0  # requests that were refused before the handler ran
        self.failed = 0  # calls that returned an error

    def apply_interceptors(self, interceptors: Mapping[Interception, Handler]) -> None:
        """Rebuild ``handler`` with those of the ``interceptors`` that the declaration names."""
        handler = self._declared_handler
        for point in self.spec.intercepted_by[::-1]:
            if point in interceptors:
                handler = partial(interceptors[point], self, handler)
        self.handler = handler

    def retire(self) -> None:
        """Make further calls fail as if the command were unknown, and release its handler."""
        self.handler = self._declared_handler = _call_retired
        self.word = None

    @property
    def calls(self) -> int:
        """The number of calls."""
        calls: i64 = 0
        for count in self.histogram:
            calls += count
        return calls

    @property
    def is_no_auth(self) -> bool:
        """True if the command needs neither authentication nor ACL permissions."""
        return bool(self.flags & NO_AUTH)

    @property
    def uses_data(self) -> bool:
        """True if the command accesses the selected database."""
        if self.flags & (READONLY | WRITE) or self.spec.key_finder is not None:
            return True
        return any(keys.is_key for keys in self.spec.keys)

    @property
    def has_shard_channels(self) -> bool:
        """True if its arguments begin with channels, which belong to slots as keys do."""
        return self.flags & PUBSUB != 0 and len(self.spec.keys) > 0

    @property
    def needs_stream(self) -> bool:
        """True if the command reads or changes data, or publishes a message.

        If the node records the replies on a router's connection, it accepts such a command only
        until that recording ends (:mod:`.recording`).
        """
        return self.access != 0 or self.flags & MAY_REPLICATE != 0

    def add_stats(self, nanoseconds: int, rejected: int, failed: int, histogram: list[int]) -> None:
        """Add the counters of another process."""
        self.nanoseconds += nanoseconds
        self.rejected += rejected
        self.failed += failed
        for bucket, count in enumerate(histogram):
            self.histogram[bucket] += count

    def reset_stats(self) -> None:
        """Reset the counters (CONFIG RESETSTAT)."""
        self.nanoseconds = 0
        self.histogram = vec[i64]([0] * HISTOGRAM_BUCKETS)
        self.rejected = 0
        self.failed = 0

    def find_subcommand(self, argv: Sequence[bytes]) -> Command | Error:
        """Return the subcommand that ``argv`` names, an error, or this command if it names none."""
        if self.lookup is None or len(argv) < 2:
            return self
        subcommand = self.lookup.get(argv[1]) or self.lookup.get(argv[1].upper())
        if subcommand is None:
            name = argv[1].partition(b"\0")[0][:128]
            return Error(b"ERR unknown subcommand '%b'. Try %b HELP." % (name, self.name.upper()))
        return subcommand

    def find_strategy(self, argv: list[bytes]) -> Strategy:
        """Return the strategy for a request, which may depend on its first argument."""
        variants = self.spec.variants
        if variants and len(argv) > 1:
            return variants.get(argv[1].lower(), self.strategy)
        return self.strategy

    def accepts(self, argc: int) -> bool:
        """Return whether the arity allows ``argc`` arguments, including the command name."""
        arity = self.arity
        return argc == arity if arity >= 0 else argc >= -arity

    def key_positions(self, argv: list[bytes]) -> list[int]:
        """Return the indices of all keys in ``argv``. Raises ValueError for invalid arguments."""
        spec = self.spec
        if spec.key_finder is None and len(spec.keys) == 1:
            return self._find_positions(spec.keys[0], argv)
        return [index for index, _ in self.keys_with_flags(argv)]

    def keys_with_flags(self, argv: list[bytes]) -> list[tuple[int, tuple[str, ...]]]:
        """Return (index, flags) of all keys in ``argv``. Raises ValueError if it is malformed."""
        spec = self.spec
        if spec.key_finder is not None:
            return spec.key_finder(argv)
        return [
            (index, keys.flags) for keys in spec.keys for index in self._find_positions(keys, argv)
        ]

    def overwrites(self, key_flags: Sequence[str]) -> bool:
        """Return whether the command ignores the former value of a key that has these flags."""
        # Redis flags the destination of SINTERSTORE as RW, although it is never read.
        return "OW" in key_flags or (self.strategy is Strategy.INTERSECTION and "RW" in key_flags)

    def _find_positions(self, keys: KeySpec, argv: list[bytes]) -> list[int]:
        if not keys.is_key:
            return []
        try:
            return keys.positions(argv)
        except ValueError:
            if self.flags & NO_MANDATORY_KEYS:
                return []
            raise


class Group:
    """The declarations of a family of commands, in order.

    ``name`` is the group in COMMAND DOCS. The names of Redis's groups imply an ACL category. Any
    other group can name a ``category``: one word in lower case other than "all", or ValueError is
    raised. A new category exists on every server that installs the group. ``module`` names the
    module that declares it, if any. Each command of a module has its own group as its category.

    A group holds no state of a server. ``CommandTable.install`` turns its declarations into the
    :class:`Command` objects of one engine.

    >>> group = Group("string")
    >>> @group.command("strlen", 2, "readonly fast", keys=[key("RO")], since="2.2.0",
    ...                summary="Returns the length of a string.", syntax="key")
    ... def strlen(ctx, argv): ...
    >>> sorted(group.specs[0].categories)
    ['fast', 'read', 'string']
    """

    __slots__ = ("name", "category", "module", "specs")

    def __init__(self, name: str, category: str = "", module: str = "") -> None:
        if category == "all" or any(each.isupper() or each.isspace() for each in category):
            raise ValueError(
                f"The group {name} has the invalid ACL category {category!r}: "
                "use one word in lower case, other than 'all'"
            )
        self.name = name
        self.category = category
        self.module = module
        self.specs: list[CommandSpec] = []

    def command(
        self,
        name: str,
        arity: int,
        flags: str = "",
        *,
        keys: Sequence[KeySpec] = (),
        key_finder: KeyFinder | None = None,
        across_shards: str = "gather",
        variants: Mapping[bytes, str] | None = None,
        merge: str = "",
        traits: str = "",
        intercepted_by: str = "",
        since: str,
        complexity: str = "",
        summary: str,
        syntax: str = "",
        awaits: WaitParser | None = None,
        categories: str = "",
        group: str = "",
        tips: Sequence[str] = (),
        history: Sequence[tuple[str, str]] = (),
        deprecated_since: str = "",
        replaced_by: str = "",
        doc_flags: Sequence[str] = (),
    ) -> Callable[[F], F]:
        """Return a decorator that declares its function as the handler of the command ``name``.

        The handler is called with the session and ``argv``, the whole request, after the arity has
        been checked. It returns the reply, or raises ReplyError.

        name         in lower case; ``container|subcommand`` for a subcommand
        arity        the length of ``argv``, including the one or two words of the name; -n means
                     at least n
        flags        names from FLAG_NAMES, separated by spaces; KeyError for an unknown one
        keys         where the keys are, for cluster routing and ACL
        key_finder   returns (index, flags) of a request's keys if ``keys`` cannot describe them
        across_shards
                     the value of a :class:`Strategy`; ValueError for an unknown one
        variants     other values of ``across_shards`` by the first argument, in lower case
        merge        how a router merges several nodes' replies, if not by the ``response_policy``
                     tip: a name from MERGES in `cluster/router/planning/merging.py`
        traits       names from :mod:`sentrio.node.protocol.traits`; KeyError for an unknown one
        intercepted_by
                     the values of :class:`Interception` at which other components may run code
                     around the handler, outermost first; ValueError for an unknown one
        syntax       the arguments without the name, in the notation of :mod:`.syntax`
        awaits       for a command that blocks on keys: takes a request and the time in Unix
                     milliseconds, and returns what it waits for, or raises ReplyError
        categories   ACL categories to add to those that the flags and the group imply, or to
                     remove ("-keyspace"); ValueError for an unknown one
        group        overrides the group's name for this command

        The remaining parameters are only reported by COMMAND DOCS and COMMAND INFO.
        """

        def declare(function: F) -> F:
            self._add(
                name,
                arity,
                flags,
                function,
                keys=keys,
                key_finder=key_finder,
                across_shards=across_shards,
                variants=variants,
                merge=merge,
                traits=traits,
                intercepted_by=intercepted_by,
                since=since,
                complexity=complexity,
                summary=summary,
                syntax=syntax,
                awaits=awaits,
                categories=categories,
                group=group or self.name,
                tips=tips,
                history=history,
                deprecated_since=deprecated_since,
                replaced_by=replaced_by,
                doc_flags=doc_flags,
            )
            return function

        return declare

    def container(
        self,
        name: str,
        *,
        arity: int = -2,
        flags: str = "",
        traits: str = "",
        categories: str = "",
        since: str,
        summary: str,
    ) -> None:
        """Declare a command that only has subcommands (CLIENT, CONFIG …)."""
        self._add(
            name,
            arity,
            flags,
            None,
            traits=traits,
            since=since,
            summary=summary,
            group=self.name,
            complexity="Depends on subcommand.",
            categories=categories,
        )

    def _add(
        self,
        name: str,
        arity: int,
        flags: str,
        function: Handler | None,
        *,
        since: str,
        summary: str,
        group: str,
        keys: Sequence[KeySpec] = (),
        key_finder: KeyFinder | None = None,
        across_shards: str = "gather",
        variants: Mapping[bytes, str] | None = None,
        merge: str = "",
        traits: str = "",
        intercepted_by: str = "",
        complexity: str = "",
        syntax: str = "",
        awaits: WaitParser | None = None,
        categories: str = "",
        tips: Sequence[str] = (),
        history: Sequence[tuple[str, str]] = (),
        deprecated_since: str = "",
        replaced_by: str = "",
        doc_flags: Sequence[str] = (),
    ) -> None:
        bits = 0
        for flag in flags.split():
            bits |= _FLAGS[flag]
        if legacy_range(keys)[3]:
            bits |= MOVABLEKEYS
        implied = _implied_categories(bits, group, bool(function))
        if self.category and function is not None:
            implied.add(group if self.module else self.category)
        points = [Interception(word) for word in intercepted_by.split()]
        if group == "cluster" and not self.module:
            points.insert(0, Interception.CLUSTER_SUPPORT)
        self.specs.append(
            CommandSpec(
                name,
                arity,
                bits,
                function,
                keys=keys,
                key_finder=key_finder,
                strategy=_choose_strategy(across_shards, () if keys else tips),
                variants={word: Strategy(text) for word, text in (variants or {}).items()},
                merge=merge or _find_tip(tips, "response_policy:"),
                traits=parse_traits(traits),
                intercepted_by=points,
                group=group,
                since=since,
                complexity=complexity,
                summary=summary,
                syntax=syntax,
                awaits=awaits,
                categories=self._adjust_categories(name, implied, categories),
                tips=tips,
                history=history,
                deprecated_since=deprecated_since,
                replaced_by=replaced_by,
                doc_flags=doc_flags,
                module=self.module,
            )
        )

    def _adjust_categories(self, command: str, names: set[str], changes: str) -> frozenset[str]:
        for word in changes.split():
            category = word.removeprefix("-")
            if category not in CATEGORIES and category != self.category:
                raise ValueError(
                    f"The command {command} has the unknown ACL category {category!r}: "
                    f"correct it, or declare it with Group({self.name!r}, category={category!r})"
                )
            if word == category:
                names.add(category)
            else:
                names.discard(category)
        return frozenset(names)


def _find_tip(tips: Sequence[str], prefix: str) -> str:
    return next((tip.removeprefix(prefix) for tip in tips if tip.startswith(prefix)), "")


def _choose_strategy(across_shards: str, tips: Sequence[str]) -> Strategy:
    strategy = Strategy(across_shards)
    if strategy is not Strategy.GATHER:
        return strategy
    implied = {"all_shards": Strategy.MASTERS, "all_nodes": Strategy.LIVE_NODES}
    return implied.get(_find_tip(tips, "request_policy:"), strategy)


def _implied_categories(flags: int, group: str, executable: bool) -> set[str]:
    """Return the categories that Redis derives from the flags and the group.

    See ``setImplicitACLCategories``.
    """
    found: set[str] = set()
    category = _GROUP_CATEGORY.get(group)
    if category is not None and executable:
        found.add(category)
    if flags & WRITE:
        found.add("write")
    # Scripts do not get the category `read`, because what they read is not known in advance.
    if flags & READONLY and group != "scripting":
        found.add("read")
    if flags & ADMIN:
        found.update(("admin", "dangerous"))
    if flags & PUBSUB:
        found.add("pubsub")
    if flags & BLOCKING:
        found.add("blocking")
    found.add("fast" if flags & FAST else "slow")
    return found


def wrong_arity(command: Command) -> Error:
    """Return Redis's error for a request that does not match the command's arity."""
    return Error(b"ERR wrong number of arguments for '%b' command" % command.name)


def unknown_command(argv: Sequence[bytes]) -> Error:
    """Return Redis's error for an unknown command, with its first arguments (processCommand)."""
    name = argv[0].partition(b"\0")[0][:128]
    text = b"ERR unknown command '%b', with args beginning with: " % name
    shown = b""
    for argument in argv[1:]:
        if len(shown) >= 128:
            break
        shown += b"'%b' " % argument[: 128 - len(shown)].partition(b"\0")[0]
    return Error(text + shown)
