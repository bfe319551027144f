"""Directives: each has a name, a type, a default, bounds and rules, declared once by its component.

`parse` converts the words of a config line or of CONFIG SET to a value, and raises `ConfigError`
with Redis's message if the value is invalid. `write` converts the value to the reply of CONFIG GET,
and `lines` to the lines of CONFIG REWRITE. A directive does not hold its value; `Config` does.
"""

import enum
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias, TypedDict, Unpack

from sentrio.node.config.syntax import (
    INT64_MAX,
    encode,
    format_memory,
    parse_integer,
    parse_memory,
    parse_octal,
    until_zero,
)
from sentrio.node.protocol.words import quote

Value: TypeAlias = bool | int | str | tuple[str, ...]
"""A directive's value: a bool, an int, a string or, for several arguments, a tuple of words."""

INT_MIN: Final = -(2**31)
INT_MAX: Final = 2**31 - 1
UINT_MAX: Final = 2**32 - 1


class ConfigError(Exception):
    """An invalid value. The text is Redis's message, without any prefix."""


class Scope(enum.Enum):
    """Which servers of a managed cluster a directive governs.

    CLUSTER   All nodes and routers. The catalog stores a change, and the routers copy the value
              from the nodes.
    NODES     All nodes. The catalog stores a change.
    NODE      Each node by itself: its address, its identity, or what it needs before it has the
              catalog. A change through a router reaches only the running nodes.
    FILES     Where a node stores its data. A router refuses to change it, and reports it only if
              there is one shard, so that no script takes one shard's file for a full backup.
    ENDPOINT  The server that clients connect to, so `sentrio up` and the fixtures pass it to the
              router. A router reports its own value, and refuses to change it.
    PROCESS   Each process by itself. A router reports its own value, and refuses to change it.
    """

    CLUSTER = "cluster"
    NODES = "nodes"
    NODE = "node"
    FILES = "files"
    ENDPOINT = "endpoint"
    PROCESS = "process"

    @property
    def is_shared(self) -> bool:
        """Whether the catalog stores a change that is made through a router."""
        return self in (Scope.CLUSTER, Scope.NODES)

    @property
    def governs_routers(self) -> bool:
        """Whether a router's clients are subject to the router's value, rather than the nodes'."""
        return self not in (Scope.NODES, Scope.NODE, Scope.FILES)


class DirectiveOptions(TypedDict, total=False):
    """The keyword arguments that every kind of directive accepts. See :class:`Directive`."""

    aliases: tuple[str, ...]
    scope: Scope
    router_copy: bool
    mutable: bool
    hidden: bool
    protected: bool
    sensitive: bool
    needs_secret: bool
    is_path: bool
    deny_loading: bool
    has_effect: bool


class Directive:
    """The base of all directives.

    name          the name in config files, CONFIG GET and CONFIG SET; lower case
    default       the value when nothing sets it
    help          a short description for the reference documentation
    aliases       other names for the same directive; CONFIG GET lists them, too
    scope         which servers of a managed cluster it governs
    router_copy   although it governs the nodes, a router may be started with a value of its own
    mutable       CONFIG SET may change it
    hidden        CONFIG GET returns it only for its exact name, not for a pattern
    protected     CONFIG SET may change it only as `enable-protected-configs` allows
    sensitive     the value is kept out of SLOWLOG and MONITOR
    needs_secret  its value could reveal the cluster secret, or have it sent elsewhere, so in a
                  managed cluster only the secret's holder may set it
    is_path       names a file or folder that the user provides or uses, rather than one that each
                  server keeps for itself in `dir`
    deny_loading  CONFIG SET is refused while a dataset is being loaded
    multiple      takes any number of arguments; otherwise exactly one
    has_effect    if False, the value is accepted, kept and reported, but has no effect
    volatile      CONFIG SET notifies listeners even if the value is unchanged (to reload a file)
    """

    __slots__ = (
        "aliases",
        "default",
        "deny_loading",
        "help",
        "hidden",
        "has_effect",
        "is_path",
        "multiple",
        "mutable",
        "name",
        "needs_secret",
        "protected",
        "router_copy",
        "scope",
        "sensitive",
        "volatile",
    )

    kind: str = "special"

    def __init__(
        self,
        name: str,
        default: Value,
        help: str,
        *,
        aliases: tuple[str, ...] = (),
        scope: Scope = Scope.NODES,
        router_copy: bool = False,
        mutable: bool = True,
        hidden: bool = False,
        protected: bool = False,
        sensitive: bool = False,
        needs_secret: bool = False,
        is_path: bool = False,
        deny_loading: bool = False,
        multiple: bool = False,
        has_effect: bool = True,
    ) -> None:
        self.name = name
        self.default = default
        self.help = help
        self.aliases = aliases
        self.scope = scope
        self.router_copy = router_copy
        self.mutable = mutable
        self.hidden = hidden
        self.protected = protected
        self.sensitive = sensitive
        self.needs_secret = needs_secret
        self.is_path = is_path
        self.deny_loading = deny_loading
        self.multiple = multiple
        self.has_effect = has_effect
        self.volatile = False

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the value for these arguments; `current` is the directive's present value.

        Raises ConfigError with Redis's message.
        """
        raise NotImplementedError

    def accumulate(self, words: Sequence[str], current: Value, first: bool) -> Value:
        """Like `parse`, for a line in a config file.

        `first` is true for the directive's first line.
        """
        return self.parse(words, current)

    def write(self, value: Value) -> str:
        """Format the value for the reply to CONFIG GET."""
        if isinstance(value, tuple):
            return " ".join(value)
        return str(value)

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return the lines for CONFIG REWRITE, as (line, force) pairs.

        With ``force``, the line is appended if the file has no line for the directive. An empty
        list removes the directive's lines from the file.
        """
        return [(encode(f"{self.name} {self.write(value)}"), value != self.default)]

    def ignores(self, value: Value) -> bool:
        """Return whether the value was changed from the default although it has no effect."""
        return not self.has_effect and value != self.default

    def bounds(self) -> str:
        """Describe the allowed values, for the reference documentation."""
        return ""


class Bool(Directive):
    """A directive whose value is `yes` or `no`."""

    __slots__ = ("check",)

    kind = "yes/no"

    def __init__(
        self,
        name: str,
        default: bool,
        help: str,
        *,
        check: Callable[[bool], None] | None = None,
        **options: Unpack[DirectiveOptions],
    ) -> None:
        super().__init__(name, default, help, **options)
        self.check = check

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Parse `yes` or `no` into a bool."""
        word = words[0].lower()
        if word not in ("yes", "no"):
            raise ConfigError("argument must be 'yes' or 'no'")
        value = word == "yes"
        if self.check is not None:
            self.check(value)
        return value

    def write(self, value: Value) -> str:
        """Return `yes` or `no`."""
        return "yes" if value else "no"


class Integer(Directive):
    """A decimal number within bounds.

    `clamp` is a narrower range to which accepted values are limited.
    """

    __slots__ = ("clamp", "lower", "upper")

    kind = "integer"

    def __init__(
        self,
        name: str,
        default: int,
        lower: int,
        upper: int,
        help: str,
        *,
        clamp: tuple[int, int] | None = None,
        **options: Unpack[DirectiveOptions],
    ) -> None:
        super().__init__(name, default, help, **options)
        self.lower = lower
        self.upper = upper
        self.clamp = clamp

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return an int within the bounds."""
        number = parse_integer(words[0])
        if number is None:
            raise ConfigError("argument couldn't be parsed into an integer")
        return self.validate(number)

    def validate(self, number: int) -> int:
        """Return the number limited to `clamp`. Raises ConfigError if it is out of bounds."""
        if not self.lower <= number <= self.upper:
            raise ConfigError(f"argument must be between {self.lower} and {self.upper} inclusive")
        if self.clamp is None:
            return number
        return max(self.clamp[0], min(self.clamp[1], number))

    def bounds(self) -> str:
        """Describe the allowed range, omitting bounds that are just the limits of C's types."""
        lower, upper = self.clamp if self.clamp is not None else (self.lower, self.upper)
        low = "" if lower == INT_MIN else str(lower)
        high = "" if upper in (INT_MAX, UINT_MAX) or upper >= INT64_MAX else str(upper)
        return f"{low} … {high}" if low and high else f"≥ {low}" if low else ""


class Octal(Integer):
    """A number in octal, such as a file mode."""

    __slots__ = ()

    kind = "octal"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return an int within the bounds."""
        number = parse_octal(words[0])
        if number is None:
            raise ConfigError("argument couldn't be parsed as an octal number")
        if not self.lower <= number <= self.upper:
            raise ConfigError(
                f"argument must be between {self.lower:o} and {self.upper:o} inclusive"
            )
        return number

    def write(self, value: Value) -> str:
        """Return the number in octal, without a prefix."""
        assert isinstance(value, int)
        return f"{value:o}"

    def bounds(self) -> str:
        """Return the range in octal."""
        return f"{self.lower:o} … {self.upper:o}"


class Memory(Integer):
    """A size in bytes, such as `100mb`.

    With `percent`, the value may also be a percentage: `5%` is stored as -5.
    """

    __slots__ = ("percent",)

    kind = "memory"

    def __init__(
        self,
        name: str,
        default: int,
        lower: int,
        upper: int,
        help: str,
        *,
        clamp: tuple[int, int] | None = None,
        percent: bool = False,
        **options: Unpack[DirectiveOptions],
    ) -> None:
        super().__init__(name, default, lower, upper, help, clamp=clamp, **options)
        self.percent = percent

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return a number of bytes, or a percentage as a negative int."""
        size = parse_memory(words[0])
        if size is None and self.lower < 0 and not self.percent:
            size = parse_integer(words[0])
        if size is None and self.percent and words[0].endswith("%"):
            share = parse_integer(words[0][:-1])
            if share is not None and share >= 0:
                if share > 100:
                    raise ConfigError("percentage argument must be less or equal to 100")
                return -share
        if size is None:
            kind = "memory or percent" if self.percent else "memory"
            raise ConfigError(f"argument must be a {kind} value")
        return self.validate(size)

    def write(self, value: Value) -> str:
        """Return the number of bytes, or the percentage followed by `%`."""
        assert isinstance(value, int)
        return f"{-value}%" if value < 0 and self.percent else str(value)

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return the config line, with the size in the largest unit that divides it."""
        assert isinstance(value, int)
        size = format_memory(value) if value >= 0 else self.write(value)
        return [(encode(f"{self.name} {size}"), value != self.default)]

    def bounds(self) -> str:
        """Describe the minimum size, and whether a percentage is allowed."""
        if self.lower < 0 and not self.percent:
            return f"≥ {self.lower}"
        low = format_memory(max(self.clamp[0] if self.clamp is not None else self.lower, 0))
        return f"≥ {low}" + (", or 0% … 100%" if self.percent else "")


class Enum(Directive):
    """One of several words, matched case-insensitively and stored as spelled in `choices`.

    `synonyms` has (alternative spelling, choice) pairs. `listed` has the words that error messages
    and the reference documentation show.
    """

    __slots__ = ("choices", "listed", "synonyms")

    kind = "enum"

    def __init__(
        self,
        name: str,
        default: str,
        choices: tuple[str, ...],
        help: str,
        *,
        synonyms: tuple[tuple[str, str], ...] = (),
        listed: tuple[str, ...] = (),
        **options: Unpack[DirectiveOptions],
    ) -> None:
        super().__init__(name, default, help, **options)
        self.choices = choices
        self.synonyms = synonyms
        self.listed = listed or choices

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the choice as it is spelled in `choices`."""
        word = words[0].lower()
        for synonym, choice in self.synonyms:
            if word == synonym:
                return choice
        if word not in self.choices:
            raise ConfigError(f"argument(s) must be one of the following: {', '.join(self.listed)}")
        return word

    def bounds(self) -> str:
        """List the allowed words, for the reference documentation."""
        return ", ".join(self.listed)


class Flags(Directive):
    """A combination of several words, held as a tuple in the order of `choices`.

    `none` is the word for the empty set. It is ignored if other words are given, too.
    """

    __slots__ = ("check", "choices", "none")

    kind = "flags"

    def __init__(
        self,
        name: str,
        none: str,
        choices: tuple[str, ...],
        help: str,
        *,
        check: Callable[[tuple[str, ...]], None] | None = None,
        **options: Unpack[DirectiveOptions],
    ) -> None:
        super().__init__(name, (), help, multiple=True, **options)
        self.none = none
        self.choices = choices
        self.check = check

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the flags that are set, as a tuple in the order of `choices`."""
        given = [word.lower() for word in words]
        if not given or any(word not in self.choices and word != self.none for word in given):
            everything = ", ".join((self.none, *self.choices))
            raise ConfigError(f"argument(s) must be one of the following: {everything}")
        value = tuple(choice for choice in self.choices if choice in given)
        if self.check is not None:
            self.check(value)
        return value

    def write(self, value: Value) -> str:
        """Return the flags separated by spaces, or the word that stands for the empty set."""
        assert isinstance(value, tuple)
        return " ".join(value) or self.none

    def bounds(self) -> str:
        """List the allowed words, for the reference documentation."""
        return ", ".join((self.none, *self.choices))


class Text(Directive):
    """A string directive. With `absent_if_empty`, CONFIG REWRITE omits an empty value."""

    __slots__ = ("absent_if_empty", "check")

    kind = "text"

    def __init__(
        self,
        name: str,
        default: str,
        help: str,
        *,
        absent_if_empty: bool = False,
        volatile: bool = False,
        check: Callable[[str], None] | None = None,
        **options: Unpack[DirectiveOptions],
    ) -> None:
        super().__init__(name, default, help, **options)
        self.absent_if_empty = absent_if_empty
        self.volatile = volatile
        self.check = check

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the string. It is cut at the first zero byte unless the directive is sensitive."""
        text = words[0] if self.sensitive else until_zero(words[0])
        if self.check is not None:
            self.check(text)
        return text

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return the config line, with the value in quotes."""
        assert isinstance(value, str)
        if self.absent_if_empty and not value:
            return []
        return [(encode(self.name) + b" " + quote(encode(value)), value != self.default)]
