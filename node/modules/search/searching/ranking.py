"""Selects a shard's top matches, in the order of the reply.

Without SORTBY, the order is by descending score and then by KNN distance. With SORTBY, documents
that lack the field come last. Ties are broken by document ID, in reverse for DESC, as in Redis.
"""

# Compiled by mypyc.
from __future__ import annotations

from itertools import islice
from typing import Any

import numpy as np

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.columnar.arrays import ValueArray, make_partial_array
from sentrio.node.modules.search.columnar.ordering import find_first, select_lowest
from sentrio.node.modules.search.columnar.reading import make_reader, read_copy, read_keys
from sentrio.node.modules.search.fields.columns import Floats, Ids, to_ids
from sentrio.node.modules.search.index import VALUE_NS
from sentrio.node.modules.search.query.matching import Matches


def rank_by_score(matches: Matches, scores: Floats | None, count: int) -> list[int]:
    """Return the ``count`` best documents. ``scores`` is None if all scores are equal."""
    knn = matches.query.knn
    if knn is not None:
        distances = matches.distances[knn.alias]
        docs = sorted(matches.docs, key=distances.__getitem__)
        if scores is not None:
            docs.sort(key=dict(zip(matches.docs, -scores, strict=True)).__getitem__)
        return docs[:count]
    if scores is None:
        return list(islice(matches.docs, count))
    best: list[int] = to_ids(matches.docs)[select_lowest(-scores, count)].tolist()
    return best


def rank_by_field(matches: Matches, name: bytes, is_descending: bool, count: int) -> list[int]:
    """Return the first ``count`` documents, sorted by the field or vector distance ``name``."""
    ids = to_ids(matches.docs)[:: -1 if is_descending else 1]
    keys = [(_read_sort_keys(matches, name, ids), is_descending)]
    first: list[int] = ids[find_first(keys, count, matches.budget)].tolist()
    return first


def list_sort_keys(matches: Matches, name: bytes, docs: list[int]) -> list[Any]:
    """Return each document's value of the field or vector distance ``name``, or None.

    Raises ReplyError if the name is unknown.
    """
    return _read_sort_keys(matches, name, np.array(docs, np.uint32)).to_list()


def _read_sort_keys(matches: Matches, name: bytes, ids: Ids) -> ValueArray:
    index, budget = matches.index, matches.budget
    if name in matches.distances:
        budget.charge(VALUE_NS * len(ids))
        return make_partial_array(list(map(matches.distances[name].get, ids.tolist())))
    if name not in index.schema.fields:
        raise ReplyError(b"Property `%b` not loaded nor in schema" % name)
    array = read_copy(index, name, ids, budget, True)
    return read_keys(index, [make_reader(index, name)], ids, budget)[0] if array is None else array


def sort_rows(rows: list[tuple[Any, ...]], is_descending: bool) -> list[tuple[Any, ...]]:
    """Sort tuples. Tuples whose first element is None come last in both directions."""
    present = sorted([row for row in rows if row[0] is not None], reverse=is_descending)
    if len(present) == len(rows):
        return present
    return present + sorted([row for row in rows if row[0] is None], reverse=is_descending)
