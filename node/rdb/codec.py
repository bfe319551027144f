"""How the values of a data type are saved and loaded, in RDB files and payloads of DUMP."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from librt.strings import BytesWriter

from sentrio.node.rdb.format import MODULE, module_name
from sentrio.node.rdb.input import IncompleteInput, RdbInput
from sentrio.node.rdb.output import take
from sentrio.node.structures.collection import Collection, Limits, Value
from sentrio.node.structures.module_value import ModuleValue

CHUNK_ELEMENTS: Final = 512
"""The number of elements of a large value that a codec writes before it yields."""

CHUNK_BYTES: Final = 16384
"""The number of bytes that a codec writes before it yields, for values whose elements vary widely
in size.
"""


class ValueReader:
    """Reads the elements of one value as they arrive.

    Each element is read completely or not at all, so reading can resume when more input has arrived
    (see :class:`RdbInput`).
    """

    __slots__ = ()

    def read(self, source: RdbInput) -> Collection:
        """Read the remaining elements and return the value. Called again after IncompleteInput."""
        raise NotImplementedError


class CopyingReader(ValueReader):
    """Collects the encoded form of a value, starting with ``head``, and passes it to ``wrap``.

    ``skip`` advances to the end of the value in steps, like :meth:`ValueReader.read`.
    """

    __slots__ = ("_chunks", "_skip", "_wrap")

    def __init__(
        self, head: bytes, skip: Callable[[RdbInput], None], wrap: Callable[[bytes], Collection]
    ) -> None:
        self._chunks = [head]
        self._skip = skip
        self._wrap = wrap

    def read(self, source: RdbInput) -> Collection:
        start = source.at
        try:
            self._skip(source)
        except IncompleteInput:
            self._chunks.append(source.data[start : source.mark])
            raise
        self._chunks.append(source.data[start : source.at])
        return self._wrap(b"".join(self._chunks))


class Codec:
    """The RDB encodings of one data type.

    A module's type gets its codec from :func:`.module.module_codec`.

    rdb_types     the type bytes that `load` reads
    load          ``(source, type byte, limits)``: reads a value or its header, and returns the
                  value or a reader for its elements. Raises ValueError for invalid data
    choose_type   ``(value, dialect)``: returns the type byte with which a value is saved
    save          ``(out, value, type byte, compress)``: a generator that appends the value to
                  ``out``. It yields after each chunk, so that the caller can empty the buffer
    module        the name in the header of a module type's values, otherwise ""
    versions      the versions of a module type's encoding that `load` reads
    """

    __slots__ = ("rdb_types", "load", "choose_type", "save", "module", "versions")

    def __init__(
        self,
        rdb_types: Sequence[int],
        load: Callable[[RdbInput, int, Limits], Value | ValueReader],
        choose_type: Callable[[Any, int], int],
        save: Callable[[BytesWriter, Any, int, bool], Iterator[None]],
        module: str = "",
        versions: Sequence[int] = (),
    ) -> None:
        self.rdb_types = rdb_types
        self.load = load
        self.choose_type = choose_type
        self.save = save
        self.module = module
        self.versions = versions

    def encode(self, value: Value, rdb_type: int, compress: bool) -> Iterator[bytes]:
        """Yield an encoded value in chunks. The value must not change meanwhile."""
        out = BytesWriter()
        for _ in self.save(out, value, rdb_type, compress):
            if len(out):
                yield take(out)
        if len(out):
            yield out.getvalue()


class Codecs:
    """The codecs of a server, by the classes of their values."""

    __slots__ = ("on_unknown_module", "_by_class", "_by_rdb_type", "_by_module")

    def __init__(self) -> None:
        # Callbacks that get the name of a module type without a codec. A callback may add the
        # codec.
        self.on_unknown_module: list[Callable[[str], None]] = []
        self._by_class: dict[type, Codec] = {}
        self._by_rdb_type: dict[int, Codec] = {}
        self._by_module: dict[str, Codec] = {}

    def add(self, codec: Codec, classes: Sequence[type]) -> None:
        """Add the codec for values of these classes, or for a module's type."""
        self._by_class.update(dict.fromkeys(classes, codec))
        self._by_rdb_type.update(dict.fromkeys(codec.rdb_types, codec))
        if codec.module:
            self._by_module[codec.module] = codec

    def of(self, value: Value) -> Codec:
        """Return the codec of a value. Raises TypeError if it has none."""
        codec = self._by_class.get(type(value))
        if codec is not None:
            return codec
        if isinstance(value, ModuleValue):
            return self._by_module[value.type_name]
        raise TypeError(f"no RDB type for {type(value).__name__}")

    def load(self, source: RdbInput, rdb_type: int, limits: Limits) -> Value | ValueReader:
        """Begin to read a value as `Codec.load` does. Raises ValueError for an unknown type."""
        codec = self._find_module(source) if rdb_type == MODULE else self._by_rdb_type.get(rdb_type)
        if codec is None:
            raise ValueError(f"Unknown RDB encoding type {rdb_type}")
        return codec.load(source, rdb_type, limits)

    def has_type(self, rdb_type: int) -> bool:
        """Return whether there is a codec for a type other than MODULE."""
        return rdb_type in self._by_rdb_type

    def has_module(self, name: str) -> bool:
        """Return whether there is a codec for a module's type, after asking `on_unknown_module`."""
        if name not in self._by_module:
            for listener in self.on_unknown_module:
                listener(name)
        return name in self._by_module

    def has_version(self, name: str, version: int) -> bool:
        """Return whether the codec of a module's type reads this version of its encoding."""
        return version in self._by_module[name].versions

    def list_module_versions(self) -> list[tuple[str, int]]:
        """Return the name of each module type with each version of its encoding, in order."""
        codecs = self._by_module.values()
        return sorted((codec.module, version) for codec in codecs for version in codec.versions)

    def _find_module(self, source: RdbInput) -> Codec:
        start = source.at
        name = module_name(source.read_length())
        if not self.has_module(name):
            raise ValueError(
                f"The RDB file contains module data I can't load: no matching module type '{name}'"
            )
        source.at = start  # rewind, because the codec reads the version from the type ID
        return self._by_module[name]
