"""A segment with an HNSW graph. faiss cannot delete, so a deleted row stays as a tombstone."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

import faiss
import numpy as np
from numpy.typing import NDArray

from sentrio.node.modules.search.vectors.options import Floats, VectorOptions
from sentrio.node.modules.search.vectors.probe import Probe
from sentrio.node.modules.search.vectors.segment import Neighbors, Segment, estimate_scan_ns

# Limits for the size of one graph. The server is blocked while faiss doubles its arrays or inserts
# a vector, and both take longer in a larger graph. Lower limits would slow down queries, which have
# to search every graph.
MAX_GRAPH_ROWS: Final = 1 << 17
MAX_GRAPH_ELEMENTS: Final = 1 << 26
# Vectors that differ by less than this fraction of their length count as copies. Embeddings of the
# same text often differ by rounding.
COPY_TOLERANCE: Final = 3e-4
TOMBSTONE: Final = -1
FIRST_RANGE_COUNT: Final = 32
# Scanning this many rows takes about as long as one candidate of a graph search. (HNSW's parameter
# `ef` is the number of candidates.)
ROWS_PER_CANDIDATE: Final = 24


@lru_cache(maxsize=64)
def _make_unfiltered(ef: int) -> faiss.SearchParametersHNSW:
    parameters = faiss.SearchParametersHNSW()
    parameters.efSearch = ef
    return parameters


class GraphSegment(Segment):
    """A segment with an HNSW graph.

    A search falls back to a scan if that is cheaper, or if the graph yields too few documents.
    """

    def __init__(self, options: VectorOptions) -> None:
        fitting = MAX_GRAPH_ELEMENTS // (options.dimensions + 2 * options.m)
        super().__init__(options, min(MAX_GRAPH_ROWS, 1 << fitting.bit_length() - 1))
        faiss.omp_set_num_threads(1)  # OpenMP's worker threads would not survive a fork
        metric = faiss.METRIC_L2 if options.metric == b"L2" else faiss.METRIC_INNER_PRODUCT
        self._graph: Any = faiss.IndexHNSWFlat(options.dimensions, options.m, metric)
        self._graph.hnsw.efConstruction = max(options.ef_construction, options.m)
        self._storage: Any = faiss.downcast_index(self._graph.storage)
        self._is_rounded = options.dtype is not np.float32

    def accepts(self, vector: Floats) -> bool:
        """Return False if the graph already has many copies of a vector.

        Further copies would link only to each other, so that a search could enter the cluster of
        copies but never leave it.
        """
        count = self._options.m
        if self.size < count:
            return True
        query = vector.astype(np.float32)[None]
        _, (rows,) = self._graph.search(query, count, params=_make_unfiltered(count))
        if rows[-1] < 0:
            return True
        differences = self._matrix.take(rows, 0) - vector
        farthest = np.vecdot(differences, differences).max()
        return bool(farthest > COPY_TOLERANCE**2 * vector.dot(vector))

    def _store(self, vector: Floats) -> None:
        self._graph.add(vector.astype(np.float32)[None])
        if self._is_rounded:
            super()._store(vector)
        else:
            # Use a view of the vectors that faiss stores. The view is valid until the next
            # insertion.
            elements = faiss.rev_swig_ptr(self._storage.get_xb(), (self.size + 1) * len(vector))
            self._matrix = elements.reshape(-1, len(vector))

    def _delete(self, row: int) -> None:
        self._docs[row] = TOMBSTONE
        self.live -= 1

    def search(self, probe: Probe) -> Neighbors:
        eligible = self._find_eligible(probe)
        available = self.size if eligible is None else int(np.count_nonzero(eligible))
        count = probe.count if probe.radius is None else FIRST_RANGE_COUNT
        while available and not probe.is_exact:
            # Scale up `ef`, the length of HNSW's candidate list, because faiss also counts
            # candidates that are deleted or filtered out.
            ef = max(probe.ef, count) * self.size // available
            if ef * ROWS_PER_CANDIDATE >= available:
                break
            probe.charge(estimate_scan_ns(self._options, ef * ROWS_PER_CANDIDATE))
            distances, docs = self._traverse(probe, count, ef, eligible)
            if probe.radius is None:
                if len(set(docs)) >= probe.count:
                    return list(zip(distances, docs, strict=True))
            elif docs and distances[-1] > probe.radius * (1 + probe.epsilon):
                return [
                    each for each in zip(distances, docs, strict=True) if each[0] <= probe.radius
                ]
            count *= 4
        return self._scan(probe, eligible)

    def _traverse(
        self, probe: Probe, count: int, ef: int, eligible: NDArray[np.bool_] | None
    ) -> tuple[list[float], list[int]]:
        """Return the distances and the documents of up to ``count`` rows, closest first."""
        if eligible is None:
            parameters = _make_unfiltered(ef)
        else:
            bitmap = np.packbits(eligible, bitorder="little")
            # These constructor calls keep their arguments alive, but are missing from faiss's type
            # stubs.
            selector = faiss.IDSelectorBitmap(bitmap)  # type: ignore[call-arg, arg-type]
            parameters = faiss.SearchParametersHNSW(sel=selector)  # type: ignore[call-arg]
            parameters.efSearch = ef
        query = probe.vector.astype(np.float32, copy=False)
        scores, rows = np.empty(count, np.float32), np.empty(count, np.int64)
        # Call the low-level `search_c`, because `search` would check and convert the arrays again.
        pointer = faiss.swig_ptr
        self._graph.search_c(1, pointer(query), count, pointer(scores), pointer(rows), parameters)
        if rows[-1] < 0:
            rows = rows[rows >= 0]
        # Recompute the distances as a scan does. faiss rounds differently, and a distance must not
        # change when its vector moves from a flat segment into a graph.
        return probe.measure(self._matrix.take(rows, 0)).tolist(), self._docs.take(rows).tolist()
