"""A query vector with its runtime attributes, and its distance from other vectors."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from math import inf, sqrt
from typing import Final

import numpy as np
from numpy.typing import NDArray

from sentrio.node.module_api import ReplyError, parse_float, parse_integer
from sentrio.node.modules.search.vectors.options import VAMANA, Floats, VectorOptions

# The maximum norm of a vector in a graph. Graphs compute in FLOAT32, where the distances between
# larger vectors could overflow.
MAX_GRAPH_NORM: Final = 1e18
VAMANA_ATTRIBUTES: Final = ("search_window_size", "search_buffer_capacity", "use_search_history")


def prepare(vector: Floats, metric: bytes) -> tuple[Floats, bool]:
    """Return a vector, normalized for the metric COSINE, and whether an HNSW graph can hold it."""
    wide = vector.astype(np.float64)
    norm = sqrt(wide.dot(wide))
    if metric != b"COSINE":
        return vector, norm < MAX_GRAPH_NORM
    if not 0 < norm < inf and wide.any():
        # The squares overflow or underflow, so rescale first. An infinite element becomes NaN, and
        # so do the distances.
        wide /= abs(wide).max()
        norm = sqrt(wide.dot(wide))
    return (wide / (norm or 1)).astype(vector.dtype), norm < inf


@dataclass(slots=True)
class Probe:
    """A search for the ``count`` nearest documents, within ``radius`` if there is one."""

    options: VectorOptions
    vector: Floats
    count: int
    radius: float | None
    # A mask of the documents that may be returned, or None for all. Its last element is False, so
    # that tombstones (document -1) are excluded.
    allowed: NDArray[np.bool_] | None
    charge: Callable[[int], None]  # receives the estimated nanoseconds before each part of the work
    is_exact: bool
    ef: int
    epsilon: float

    def measure(self, matrix: Floats) -> Floats:
        """Return the distance to each row of a matrix. An undefined distance counts as infinite."""
        # Use vecdot instead of a matrix product, whose rounding of a row's result can depend on the
        # row's position in the matrix.
        if self.options.metric == b"L2":
            differences = matrix - self.vector
            distances: Floats = np.vecdot(differences, differences)
        else:
            distances = 1 - np.vecdot(matrix, self.vector)
        np.fmin(distances, inf, distances)  # replaces NaN with infinity
        return distances

    def apply(self, attributes: Mapping[str, bytes]) -> None:
        """Apply runtime attributes, whose names are in lower case. Raises ReplyError."""
        is_graph, is_knn = self.options.algorithm != b"FLAT", self.radius is None
        for name, value in attributes.items():
            if self.options.algorithm == VAMANA and name in VAMANA_ATTRIBUTES:
                self._apply_vamana(name, value)
            elif name == "ef_runtime" and self.options.algorithm == b"HNSW" and is_knn:
                self.ef = int(_require_positive(parse_integer(value)))
            elif name == "epsilon" and is_knn:
                raise _reject("range query attributes were sent for a non-range query")
            elif name == "epsilon" and is_graph:
                self.epsilon = _require_positive(parse_float(value))
            elif name == "hybrid_policy" and is_knn:
                self._apply_policy(value.lower(), attributes)
            # BATCH_SIZE and SHARD_K_RATIO only save time in Redis. Here they are validated and
            # ignored, which never makes a result less exact.
            elif name == "batch_size" and is_knn:
                _require_positive(parse_integer(value))
            elif name == "shard_k_ratio" and is_knn:
                _require_positive(parse_float(value), 1)
            else:
                raise _reject(f"Invalid option {name.upper()}")

    def _apply_vamana(self, name: str, value: bytes) -> None:
        """Apply an attribute of SVS-VAMANA. Only the search window has a counterpart in HNSW."""
        if name == "search_window_size":
            self.ef = int(_require_positive(parse_integer(value)))
        elif name == "search_buffer_capacity":
            _require_positive(parse_integer(value))
        elif value.lower() not in (b"on", b"off", b"auto"):
            raise _reject("Invalid value was given")

    def _apply_policy(self, policy: bytes, attributes: Mapping[str, bytes]) -> None:
        if policy == b"adhoc_bf":
            if "batch_size" in attributes:
                raise _reject("'batch size' is irrelevant for 'ADHOC_BF' policy")
            if "ef_runtime" in attributes:
                raise _reject("'EF_RUNTIME' is irrelevant for 'ADHOC_BF' policy")
            self.is_exact = True
        elif policy != b"batches":
            raise _reject("invalid hybrid policy was given")


def _require_positive(number: float | None, maximum: float = inf) -> float:
    if number is None or not 0 < number <= maximum:
        raise _reject("Invalid value was given")
    return number


def _reject(reason: str) -> ReplyError:
    return ReplyError(f"Error parsing vector similarity parameters: {reason}")
