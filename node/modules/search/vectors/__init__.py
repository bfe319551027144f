"""Nearest-neighbor search.

An :mod:`.index` spreads its vectors over segments of bounded size: matrices that are scanned
(:mod:`.segment`), and HNSW graphs (:mod:`.graph`). A query (:mod:`.probe`) searches every segment.

A graph holds at most 131,072 vectors, so a query on a larger index searches several. Many copies of
one vector spoil the searches for others in an HNSW index of faiss 1.16.1, so a query scans all but
`M` copies of a repeated vector.

Differences from Redis
======================

- `SVS-VAMANA` takes `FLOAT32` and `FLOAT16`, and builds an uncompressed HNSW graph.
  `GRAPH_MAX_DEGREE` is twice `M`, and the window sizes set the `EF_` attributes. Its options for
  compression, search history and buffers have no effect.
- `INITIAL_CAP`, `BLOCK_SIZE`, `BATCH_SIZE`, `HYBRID_POLICY BATCHES` and `SHARD_K_RATIO` have no
  effect either.
- The 8-bit and 16-bit types are indexed as `FLOAT32`, so they save memory only in the documents.
- The cosine distance from a zero vector is 1, and any other undefined distance is `inf`.
"""
