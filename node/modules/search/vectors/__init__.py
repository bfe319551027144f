"""Nearest-neighbor search.

An :mod:`.index` spreads its vectors over segments of bounded size: matrices that are scanned
(:mod:`.segment`), and HNSW graphs (:mod:`.graph`). A query (:mod:`.probe`) searches every segment.
"""
