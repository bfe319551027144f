"""The definition of a VECTOR field, and the decoding of its values."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Any, Final, TypeAlias

import numpy as np
from numpy.typing import NDArray

from sentrio.node.module_api import Arguments, ReplyError, parse_float, parse_integer
from sentrio.node.modules.search.errors import MISSING, NOT_CONVERTIBLE, OUT_OF_BOUNDS

Floats: TypeAlias = NDArray[np.floating[Any]]

MAX_DIMENSIONS: Final = 32768
# MAX_M and MAX_EF_CONSTRUCTION bound the time of one insertion, during which no client is served.
MAX_M: Final = 512
MAX_EF_CONSTRUCTION: Final = 4096
METRICS: Final = (b"L2", b"IP", b"COSINE")
VAMANA: Final = b"SVS-VAMANA"
COMPRESSIONS: Final = {
    name.upper(): name for name in b"LVQ4 LVQ8 LVQ4x4 LVQ4x8 LeanVec4x8 LeanVec8x8".split()
}
MIN_TRAINING_VECTORS: Final = 1024
DEFAULT_TRAINING_VECTORS: Final = 10 * MIN_TRAINING_VECTORS
ELEMENT_TYPES: Final[dict[bytes, np.dtype[Any]]] = {
    b"FLOAT32": np.dtype("<f4"),
    b"FLOAT64": np.dtype("<f8"),
    b"FLOAT16": np.dtype("<f2"),
    b"BFLOAT16": np.dtype("<u2"),  # the upper half of a FLOAT32
    b"INT8": np.dtype("i1"),
    b"UINT8": np.dtype("u1"),
}


@dataclass(slots=True)
class VectorOptions:
    """The options of a VECTOR field. ``m`` and the options after it apply only to graphs.

    An SVS-VAMANA field gets an HNSW graph with the same degree and numbers of candidates. Only
    FT.INFO reads ``max_degree`` and the options after it.
    """

    algorithm: bytes
    element_type: bytes = b""
    dimensions: int = 0
    metric: bytes = b""
    m: int = 16
    ef_construction: int = 200
    ef_runtime: int = 10
    epsilon: float = 0.01
    max_degree: int = 32
    compression: bytes = b""
    training_threshold: int = 0
    reduced_dimensions: int = 0

    @property
    def dtype(self) -> type[np.floating[Any]]:
        """The type in which vectors are kept and compared."""
        return np.float64 if self.element_type == b"FLOAT64" else np.float32

    @property
    def blob_size(self) -> int:
        return self.dimensions * ELEMENT_TYPES[self.element_type].itemsize

    def describe(self) -> dict[str, bytes | int]:
        """Return the field's attributes for FT.INFO."""
        fields: dict[str, bytes | int] = {
            "algorithm": self.algorithm,
            "data_type": self.element_type,
            "dim": self.dimensions,
            "distance_metric": self.metric,
        }
        if self.algorithm == b"HNSW":
            fields |= {"M": self.m, "ef_construction": self.ef_construction}
        elif self.algorithm == VAMANA:
            fields["graph_max_degree"] = self.max_degree
            fields["construction_window_size"] = self.ef_construction
            fields["compression"] = self.compression or b"NO_COMPRESSION"
        if self.compression:
            fields["training_threshold"] = self.training_threshold or DEFAULT_TRAINING_VECTORS
        if self.compression.startswith(b"LeanVec"):
            fields["reduced_dim"] = self.reduced_dimensions or self.dimensions // 2
        return fields

    def from_blob(self, blob: bytes) -> Floats:
        """Decode little-endian elements. Raises ValueError."""
        if len(blob) != self.blob_size:
            raise ValueError(
                f"Could not add vector with blob size {len(blob)} (expected size {self.blob_size})"
            )
        elements = np.frombuffer(blob, ELEMENT_TYPES[self.element_type])
        if self.element_type == b"BFLOAT16":
            return (elements.astype(np.uint32) << 16).view(np.float32)
        return elements.astype(self.dtype, copy=False)

    @np.errstate(all="ignore")
    def from_json(self, numbers: object) -> Floats:
        """Round a JSON array to the element type. Raises ValueError."""
        if not isinstance(numbers, list) or len(numbers) != self.dimensions:
            raise ValueError(f"Invalid vector length. Expected {self.dimensions} numbers")
        if not set(map(type, numbers)) <= ({int} if b"INT" in self.element_type else {int, float}):
            raise ValueError("Invalid vector element")
        elements: NDArray[Any] = np.array(numbers, np.float64)
        if self.element_type == b"BFLOAT16":
            bits = elements.astype(np.float32).view(np.uint32)
            elements = (bits + 0x7FFF + (bits >> 16 & 1)) >> 16  # round half to even
        return self.from_blob(elements.astype(ELEMENT_TYPES[self.element_type]).tobytes())


def parse_vector_options(args: Arguments) -> VectorOptions:
    """Take ``algorithm count [name value ...]``. Raises ReplyError."""
    algorithm = args.take(_reject(b"algorithm", MISSING).text).upper()
    options = VectorOptions(_to_choice(b"algorithm", algorithm, (b"FLAT", b"HNSW", VAMANA)))
    subject = b"number of parameters"
    count = _to_integer(subject, args.take(_reject(subject, MISSING).text), 0)
    if count % 2:
        raise ReplyError(
            f"Bad number of arguments for vector similarity index: got {count} but "
            "expected even number"
        )
    words = args.take_many(count, b"Expected %d parameters but got %d" % (count, args.remaining()))
    for name, value in zip(words[::2], words[1::2], strict=True):
        _set_option(options, name.upper(), value)
    mandatory = {
        b"TYPE": options.element_type,
        b"DIM": options.dimensions,
        b"DISTANCE_METRIC": options.metric,
    }
    for name, given in mandatory.items():
        if not given:
            raise ReplyError(
                b"Missing mandatory parameter: cannot create %b index without specifying %b "
                b"argument" % (algorithm, name)
            )
    if algorithm == VAMANA:
        _check_vamana(options)
    return options


def _check_vamana(options: VectorOptions) -> None:
    if options.element_type not in (b"FLOAT16", b"FLOAT32"):
        raise ReplyError("Not supported data type is given. Expected: FLOAT16, FLOAT32")
    if options.training_threshold and not options.compression:
        raise ReplyError("TRAINING_THRESHOLD is irrelevant when compression was not requested")
    if options.reduced_dimensions and not options.compression.startswith(b"LeanVec"):
        raise ReplyError("REDUCE is irrelevant when compression is not of type LeanVec")


def _set_option(options: VectorOptions, name: bytes, value: bytes) -> None:
    subject = b"%b index `%b`" % (options.algorithm, name)
    match name, options.algorithm:
        case b"TYPE", _:
            options.element_type = _to_choice(subject, value.upper(), tuple(ELEMENT_TYPES))
        case b"DIM", _:
            options.dimensions = _to_integer(subject, value, 1, MAX_DIMENSIONS)
        case b"DISTANCE_METRIC", _:
            options.metric = _to_choice(subject, value.upper(), METRICS)
        case b"INITIAL_CAP" | b"BLOCK_SIZE", _:
            _to_integer(subject, value, 0)  # allocation hints are validated and ignored
        case b"M", b"HNSW":
            options.m = _to_integer(subject, value, 2, MAX_M)
        case (b"EF_CONSTRUCTION", b"HNSW") | (b"CONSTRUCTION_WINDOW_SIZE", b"SVS-VAMANA"):
            options.ef_construction = _to_integer(subject, value, 1, MAX_EF_CONSTRUCTION)
        case (b"EF_RUNTIME", b"HNSW") | (b"SEARCH_WINDOW_SIZE", b"SVS-VAMANA"):
            options.ef_runtime = _to_integer(subject, value, 1)
        case b"EPSILON", b"HNSW" | b"SVS-VAMANA":
            options.epsilon = parse_float(value) or 0.0
            if options.epsilon <= 0:
                raise _reject(subject, OUT_OF_BOUNDS)
        case _:
            _set_vamana_option(options, subject, name, value)


def _set_vamana_option(options: VectorOptions, subject: bytes, name: bytes, value: bytes) -> None:
    match name, options.algorithm:
        case b"GRAPH_MAX_DEGREE", b"SVS-VAMANA":
            options.max_degree = _to_integer(subject, value, 1, 2 * MAX_M)
            options.m = max(2, options.max_degree // 2)  # HNSW's lowest layer has 2 * M links
        case b"COMPRESSION", b"SVS-VAMANA":
            options.compression = COMPRESSIONS[_to_choice(subject, value.upper(), (*COMPRESSIONS,))]
        case b"TRAINING_THRESHOLD", b"SVS-VAMANA":
            options.training_threshold = _to_integer(subject, value, MIN_TRAINING_VECTORS)
        case b"REDUCE", b"SVS-VAMANA":
            options.reduced_dimensions = _to_integer(subject, value, 1)
        case _:
            raise ReplyError(b"Bad arguments for algorithm %b: %b" % (options.algorithm, name))


def _to_choice(subject: bytes, word: bytes, choices: tuple[bytes, ...]) -> bytes:
    if word not in choices:
        raise _reject(subject, b"Unknown argument")
    return word


def _to_integer(subject: bytes, word: bytes, minimum: int, maximum: float = inf) -> int:
    number = parse_integer(word)
    if number is None or not minimum <= number <= maximum:
        raise _reject(subject, NOT_CONVERTIBLE if number is None else OUT_OF_BOUNDS)
    return number


def _reject(subject: bytes, reason: bytes) -> ReplyError:
    return ReplyError(b"Bad arguments for vector similarity %b: %b" % (subject, reason))
