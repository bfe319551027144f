#!/usr/bin/env bash
# In an HNSW index of faiss-cpu 1.16.1, many copies of one vector spoil searches for other vectors.
#
# Copies are common in practice: every empty or boilerplate document has the same embedding. They
# fill each other's lists of neighbors, so a search that enters them never leaves. With 3,000 copies
# among 12,000 vectors, about a tenth of the queries find none of their 10 nearest neighbors, even
# with efSearch 100. Without the copies, the same queries find practically all.
#
# Output: "0 copies: 0 of 500 queries find no neighbor", "3000 copies: 57 of 500 queries find no
# neighbor". The second count may vary with the processor.
# Exits with 0 as long as this is so. Usage: faiss-duplicates-trap-searches.sh
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check faiss-cpu==1.16.1 numpy==2.4.6 2>/dev/null
"$folder/venv/bin/python" - <<'PYTHON'
import sys

import faiss
import numpy as np

faiss.omp_set_num_threads(1)


def count_lost_queries(copies):
    random = np.random.default_rng(0)
    vectors = random.normal(size=(12_000, 16)).astype("f4")
    vectors /= np.linalg.norm(vectors, axis=1, keepdims=True)
    vectors[:copies] = vectors[0]
    vectors = random.permutation(vectors)
    index = faiss.IndexHNSWFlat(16, 16, faiss.METRIC_INNER_PRODUCT)
    index.hnsw.efConstruction, index.hnsw.efSearch = 200, 100
    for vector in vectors:
        index.add(vector[None])
    queries = random.normal(size=(500, 16)).astype("f4")
    tenth_best = np.sort(queries @ vectors.T, axis=1)[:, -10]
    best_found = index.search(queries, 10)[0][:, 0]
    lost = int((best_found < tenth_best - 1e-5).sum())
    print(f"{copies} copies: {lost} of 500 queries find no neighbor")
    return lost


sys.exit(not (count_lost_queries(0) == 0 and count_lost_queries(3000) > 10))
PYTHON
