"""Selects a shard's top matches, in the order of the reply.

Without SORTBY, the order is by descending score and then by KNN distance. With SORTBY, documents
that lack the field come last. Ties are broken by document ID, in reverse for DESC, as in Redis.
"""

# Compiled by mypyc.
from __future__ import annotations

from itertools import islice
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.fields.columns import Floats, to_ids
from sentrio.node.modules.search.query.matching import Matches

SELECT_NS: Final = 30
SORT_NS: Final = 1500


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
    best: list[int] = to_ids(matches.docs)[_select(-scores, count)].tolist()
    return best


def rank_by_field(matches: Matches, name: bytes, is_descending: bool, count: int) -> list[int]:
    """Return the first ``count`` documents, sorted by the field or vector distance ``name``."""
    numbers = matches.index.numbers.get(name)
    if numbers is None:
        matches.budget.charge(SORT_NS * len(matches.docs))
        docs = list(matches.docs)
        pairs = zip(list_sort_keys(matches, name, docs), docs, strict=True)
        return [doc for _, doc in sort_rows(list(pairs), is_descending)[:count]]
    matches.budget.charge(SELECT_NS * len(matches.docs))
    sign = -1 if is_descending else 1
    ids = to_ids(matches.docs)[::sign]
    first: list[int] = ids[_select(sign * numbers.column.take(ids), count)].tolist()
    return first


def list_sort_keys(matches: Matches, name: bytes, docs: list[int]) -> list[float | bytes | None]:
    """Return each document's value of the field or vector distance ``name``.

    Raises ReplyError if the name is unknown.
    """
    if name in matches.distances:
        return list(map(matches.distances[name].get, docs))
    field = matches.index.schema.fields.get(name)
    if field is None:
        raise ReplyError(b"Property `%b` not loaded nor in schema" % name)
    return matches.index.list_values(field, docs, matches.budget)


def sort_rows(rows: list[tuple[Any, ...]], is_descending: bool) -> list[tuple[Any, ...]]:
    """Sort tuples. Tuples whose first element is None come last in both directions."""
    present = sorted([row for row in rows if row[0] is not None], reverse=is_descending)
    if len(present) == len(rows):
        return present
    return present + sorted([row for row in rows if row[0] is None], reverse=is_descending)


def _select(values: Floats, count: int) -> NDArray[np.intp]:
    """Return the positions of the ``count`` smallest values, in stable order. NaN sorts last."""
    if count >= len(values):
        return values.argsort(kind="stable")
    limit = np.partition(values, count)[count]
    candidates = np.flatnonzero(~(values > limit) if np.isnan(limit) else values <= limit)
    return candidates[values[candidates].argsort(kind="stable")[:count]]
