"""Directives with special rules: save points, buffer limits, addresses, event classes.

Directives with several arguments hold a tuple of normalized words, so that different spellings of
the same setting compare equal.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from sentrio.node.client.address import Address, parse_address
from sentrio.node.config.directive import INT_MAX, ConfigError, Directive, Text, Value
from sentrio.node.config.syntax import (
    encode,
    format_memory,
    parse_lenient_integer,
    parse_memory,
    until_zero,
)
from sentrio.node.protocol.client_addresses import InvalidAddress, parse_routes
from sentrio.node.protocol.number import parse_float
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.protocol.words import quote, quote_if_needed

MAX_BIND_ADDRESSES: Final = 16


def _format_line(name: str, words: Sequence[str]) -> bytes:
    """Return the config line for a directive with several arguments.

    An empty ``words`` is written as one empty argument.
    """
    quoted = [quote_if_needed(encode(word)) for word in words or ("",)]
    if len(words) == 1 and quoted[0] != encode(words[0]):
        quoted = [quote(quoted[0])]  # quote twice: the parser splits a lone argument again
    return b" ".join([encode(name), *quoted])


class Directory(Text):
    """The working directory.

    Once set it is absolute; a relative path starts at the current value.
    """

    __slots__ = ()

    kind = "directory"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the real path, which must exist and be accessible."""
        assert isinstance(current, str)
        name = until_zero(words[0])
        if not name:
            raise ConfigError("No such file or directory")
        path = Path(current, name)
        try:
            path = path.resolve(strict=True)
            (path / ".").stat()
        except OSError as error:
            raise ConfigError(error.strerror or str(error)) from None
        return str(path)

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return the config line with the absolute path. CONFIG REWRITE always writes it."""
        assert isinstance(value, str)
        return [(encode(self.name) + b" " + quote(encode(value)), True)]


class SavePoints(Directive):
    """The `save` directive: pairs of seconds and changes, stored as one flat tuple of words."""

    __slots__ = ()

    kind = "seconds and changes, repeated"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the normalized words, or an empty tuple for one empty argument."""
        if len(words) == 1 and not words[0]:
            return ()
        if len(words) % 2:
            raise ConfigError("Invalid save parameters")
        value: list[str] = []
        for index, word in enumerate(words):
            number = parse_lenient_integer(word)
            if number is None or number < 1 - index % 2:
                raise ConfigError("Invalid save parameters")
            value.append(str(number))
        return tuple(value)

    def accumulate(self, words: Sequence[str], current: Value, first: bool) -> Value:
        """Return the value after another line in a config file.

        The first line replaces the default, others add to it, and an empty argument removes all
        save points.
        """
        value = self.parse(words, current)
        assert isinstance(value, tuple)
        assert isinstance(current, tuple)
        return value if first or not value else current + value

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return one `save` line for each pair of seconds and changes."""
        assert isinstance(value, tuple)
        if not value:
            return [(b'save ""', True)]
        pairs = zip(value[::2], value[1::2], strict=True)
        return [(encode(f"save {seconds} {changes}"), True) for seconds, changes in pairs]


OUTPUT_BUFFER_CLASSES: Final = ("normal", "slave", "pubsub")


class OutputBufferLimits(Directive):
    """The `client-output-buffer-limit` directive: groups of `class hard soft seconds`.

    A line may set only some client classes. The value is one flat tuple for all three classes.
    """

    __slots__ = ()

    kind = "class, hard limit, soft limit, seconds, repeated"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the limits of all classes: twelve words, with sizes in bytes."""
        if len(words) % 4:
            raise ConfigError("Wrong number of arguments in buffer limit configuration.")
        assert isinstance(current, tuple)
        value = list(current)
        for at in range(0, len(words), 4):
            name = words[at].lower()
            name = "slave" if name == "replica" else name
            if name not in OUTPUT_BUFFER_CLASSES:
                raise ConfigError("Invalid client class specified in buffer limit configuration.")
            hard, soft = parse_memory(words[at + 1]), parse_memory(words[at + 2])
            seconds = parse_lenient_integer(words[at + 3])
            if hard is None or soft is None or seconds is None or not 0 <= seconds <= INT_MAX:
                raise ConfigError(
                    "Error in hard, soft or soft_seconds setting in buffer limit configuration."
                )
            place = OUTPUT_BUFFER_CLASSES.index(name) * 4
            value[place : place + 4] = [name, str(hard), str(soft), str(seconds)]
        return tuple(value)

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return one config line for each client class."""
        assert isinstance(value, tuple)
        assert isinstance(self.default, tuple)
        result: list[tuple[bytes, bool]] = []
        for at in range(0, len(value), 4):
            name = "replica" if value[at] == "slave" else value[at]
            hard, soft = format_memory(int(value[at + 1])), format_memory(int(value[at + 2]))
            line = encode(f"{self.name} {name} {hard} {soft} {value[at + 3]}")
            result.append((line, value[at : at + 4] != self.default[at : at + 4]))
        return result


class OomScores(Directive):
    """Three OOM score adjustments: for a master, a replica and a background process."""

    __slots__ = ()

    kind = "three integers"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Check the three scores, and return them as normalized words."""
        if len(words) != 3:
            raise ConfigError("wrong number of arguments")
        value: list[str] = []
        for word in words:
            number = parse_lenient_integer(word)
            if number is None or not -2000 <= number <= 2000:
                raise ConfigError(
                    "Invalid oom-score-adj-values, elements must be between -2000 and 2000."
                )
            value.append(str(number))
        return tuple(value)


class KeyspaceEvents(Directive):
    """Classes of keyspace events, one letter each, held in the order in which Redis writes them."""

    __slots__ = ()

    kind = "event classes"

    ALL: Final = "g$lshzxetda"
    ALONE: Final = "nocKEmSTIV"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the class letters in Redis's order, abbreviated to `A` where possible."""
        given = set(words[0])
        if given - set(self.ALL + self.ALONE + "A"):
            raise ConfigError("Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.")
        every = "A" in given or given >= set(self.ALL)
        classes = "A" if every else "".join(letter for letter in self.ALL if letter in given)
        return classes + "".join(letter for letter in self.ALONE if letter in given)

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return the config line, with the letters in quotes."""
        assert isinstance(value, str)
        return [(encode(self.name) + b" " + quote(encode(value)), value != self.default)]

    def bounds(self) -> str:
        """Describe the allowed letters, for the reference documentation."""
        return f"any of {self.ALL}{self.ALONE}, A for {self.ALL}"


class Addresses(Directive):
    """Addresses to listen on, held as a tuple that is empty for none."""

    __slots__ = ()

    kind = "addresses"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the addresses as given."""
        if len(words) > MAX_BIND_ADDRESSES:
            raise ConfigError("Too many bind addresses specified.")
        if len(words) == 1 and not words[0]:
            return ()
        return tuple(map(until_zero, words))

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return all addresses on one line, or no line for the default."""
        assert isinstance(value, tuple)
        if value == self.default:
            return []
        return [(_format_line(self.name, value), True)]

    def bounds(self) -> str:
        """Describe the maximum number of addresses, for the reference documentation."""
        return f"at most {MAX_BIND_ADDRESSES}"


class MasterAddress(Directive):
    """A host and a port, held as a tuple of two words that is empty for `no one`."""

    __slots__ = ()

    kind = "host and port"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the host and the port, or an empty tuple for `no one`."""
        if len(words) != 2:
            raise ConfigError("wrong number of arguments")
        if words[0].lower() == "no" and words[1].lower() == "one":
            return ()
        port = parse_lenient_integer(words[1])
        if port is None or not 0 <= port <= MAX_PORT:
            raise ConfigError("Invalid master port")
        return (words[0], str(port))

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return the config line with the address, or no line if this node is a master."""
        assert isinstance(value, tuple)
        if not value:
            return []
        return [(_format_line(self.name, value), True)]


class ServerAddresses(Directive):
    """Any number of `host:port`, held as a tuple."""

    __slots__ = ()

    kind = "host:port, repeated"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the addresses, or an empty tuple for one empty argument."""
        addresses: list[str] = []
        for word in " ".join(words).split():
            if "," in word:
                raise ConfigError("addresses must be separated by spaces, not commas")
            try:
                address = parse_address(word)
            except ValueError:
                address = Address("", 0)
            if not address.host or not word.isprintable():
                raise ConfigError("an address must have the form host:port")
            if str(address) in addresses:
                raise ConfigError(f"{address} is listed twice")
            addresses.append(str(address))
        return tuple(addresses)

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return all addresses on one line, or no line if there are none."""
        assert isinstance(value, tuple)
        return [(_format_line(self.name, value), True)] if value else []


class ClientRoutes(Directive):
    """The `cluster-announce-for` directive: one `CIDR ENDPOINT PORT [TLS-PORT]` per network.

    The value is one flat tuple of words.
    """

    __slots__ = ()

    kind = "network, host, port and perhaps TLS port, repeated"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the normalized words, or an empty tuple for one empty argument."""
        if len(words) == 1 and not words[0]:
            return ()
        try:
            return tuple(word for route in parse_routes(words) for word in route.words)
        except InvalidAddress as error:
            raise ConfigError(str(error)) from None

    def accumulate(self, words: Sequence[str], current: Value, first: bool) -> Value:
        """Return ``current`` extended by the networks in one line of a config file.

        The directive's first line (``first``) replaces ``current``. An empty argument clears it.
        """
        value = self.parse(words, current)
        assert isinstance(value, tuple)
        assert isinstance(current, tuple)
        return value if first or not value else self.parse(current + value, current)

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return one line for each network."""
        assert isinstance(value, tuple)
        return [(_format_line(self.name, each.words), True) for each in parse_routes(value)]


class Percentiles(Directive):
    """Numbers from 0 to 100, held as words in their shortest form."""

    __slots__ = ()

    kind = "percentiles"

    def parse(self, words: Sequence[str], current: Value) -> Value:
        """Return the normalized percentiles, or an empty tuple for one empty argument."""
        if len(words) == 1 and not words[0]:
            return ()
        value: list[str] = []
        for word in words:
            number = parse_float(encode(word))
            if number is None:
                raise ConfigError("Invalid latency-tracking-info-percentiles parameters")
            if not 0.0 <= number <= 100.0:
                raise ConfigError(
                    "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]"
                )
            value.append(f"{number:f}".rstrip("0").rstrip("."))
        return tuple(value)

    def lines(self, value: Value) -> list[tuple[bytes, bool]]:
        """Return the config line with the percentiles. CONFIG REWRITE always writes it."""
        assert isinstance(value, tuple)
        return [(_format_line(self.name, value), True)]

    def bounds(self) -> str:
        """Describe the allowed range, for the reference documentation."""
        return "0 … 100"
