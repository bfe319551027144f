"""Describes the measurements of a query in the form of FT.PROFILE's reply in Redis 8.

Redis reads its indexes through a tree of iterators. Here each condition of the query yields all its
matches at once, so its "Number of reading operations" is its number of matches.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

from sentrio.node.module_api import Context
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields.vocabulary import STEM_MARK
from sentrio.node.modules.search.query.nodes import (
    Circle,
    Combination,
    Everything,
    Intersection,
    Knn,
    Missing,
    Node,
    Not,
    Nothing,
    Optional,
    Pattern,
    Query,
    Range,
    ShapeMatch,
    Tags,
    TextMatch,
    VectorRange,
)
from sentrio.node.modules.search.query.options import QueryOptions
from sentrio.node.modules.search.query.terms import GROUP_MARK, SOUND_MARK
from sentrio.node.modules.search.stopwatch import Stopwatch

Profile: TypeAlias = dict[str, Any]

CHILDREN: Final = "Child iterators"
MAX_DEPTH: Final = 64  # deeper conditions are omitted, because a reply's nesting is limited
MAX_LISTED_TERMS: Final = 200  # Redis expands a pattern to no more terms than this
_COUNT: Final = "Number of reading operations"
_TYPES: Final[dict[type, str]] = {
    Everything: "WILDCARD",
    Missing: "MISSING",
    Not: "NOT",
    Optional: "OPTIONAL",
    Range: "NUMERIC",
    Circle: "GEO",
    ShapeMatch: "GEO-SHAPE",
    Knn: "VECTOR",
    VectorRange: "VECTOR",
    Nothing: "EMPTY",
}


@dataclass(slots=True)
class Profiles:
    """The profile of each shard, and that of the merge of their results, if there was one."""

    shards: list[Profile]
    coordinator: Profile = field(default_factory=dict)


def make_budget(
    ctx: Context, options: QueryOptions, is_profiled: bool, waited_ms: float = 0.0
) -> Budget:
    """Return a query's budget, with a stopwatch that starts at ``waited_ms`` if it is profiled."""
    budget = Budget(ctx, options.timeout_ms)
    if is_profiled:
        budget.stopwatch = Stopwatch(ctx.server.monotonic, waited_ms)
    return budget


def make_profile(budget: Budget, query: Query | None = None) -> Profile:
    """Return what a budget's stopwatch has measured, or an empty profile without a stopwatch."""
    stopwatch = budget.stopwatch
    if stopwatch is None:
        return {}
    profile: Profile = {
        "Total profile time": stopwatch.read(),
        "Parsing time": stopwatch.parsing_ms,
        "Pipeline creation time": stopwatch.planning_ms,
        "Warning": ["None"],
    }
    if query is not None:
        profile["Iterators profile"] = _describe_query(query, stopwatch)
    profile["Result processors profile"] = [
        {"Type": name, "Time": time_ms, "Results processed": count}
        for name, time_ms, count in stopwatch.stages
    ]
    return profile


def _describe_query(query: Query, stopwatch: Stopwatch) -> Profile:
    root = _describe(query.root, stopwatch)
    if query.knn is None:
        return root
    search = _describe(query.knn, stopwatch)
    search["Time"] += root["Time"]
    return search if isinstance(query.root, Everything) else {**search, "Child iterator": root}


def _describe(node: Node, stopwatch: Stopwatch, depth: int = 1) -> Profile:
    time_ms, count, terms = stopwatch.conditions[node]
    measured: Profile = {"Time": time_ms, _COUNT: count}
    if isinstance(node, (TextMatch, Tags)):
        return _describe_terms(node, measured, {term: len(docs) for term, docs in terms.items()})
    if isinstance(node, Combination):
        children = node.children if depth < MAX_DEPTH else []
        measured[CHILDREN] = [_describe(child, stopwatch, depth + 1) for child in children]
        if isinstance(node, Intersection):
            return {"Type": "INTERSECT", **measured}
        return {"Type": "UNION", "Query type": "UNION", **measured}
    profile: Profile = {"Type": _TYPES.get(type(node), type(node).__name__.upper())}
    if isinstance(node, Range):
        profile["Term"] = b"%g - %g" % (node.low, node.high)
    profile |= measured
    if isinstance(node, (Not, Optional)) and depth < MAX_DEPTH:
        profile["Child iterator"] = _describe(node.child, stopwatch, depth + 1)
    return profile


# Redis marks a stem with `+`, a group of synonyms with `~`, and a phonetic code with `<`.
_TO_REDIS_MARKS: Final = bytes.maketrans(STEM_MARK + GROUP_MARK + SOUND_MARK, b"+~<")


def _describe_terms(node: TextMatch | Tags, measured: Profile, sizes: dict[bytes, int]) -> Profile:
    """Describe a word, a pattern or tags. Several terms are read together, and have one time."""
    kind = "TAG" if isinstance(node, Tags) else "TEXT"
    children = [
        {"Type": kind, "Term": term.translate(_TO_REDIS_MARKS), "Estimated number of matches": size}
        for term, size in sizes.items()
        if size
    ]
    if not children:
        return {"Type": "EMPTY", **measured}
    pattern = node.word if isinstance(node, TextMatch) else None
    if isinstance(pattern, Pattern):
        name = pattern.kind.encode() + b" - " + pattern.text
    elif len(children) > 1:
        name = b"TAG" if isinstance(node, Tags) else b"UNION"
    else:
        return {"Type": kind, "Term": children[0]["Term"], **measured, **children[0]}
    listed = children if len(children) <= MAX_LISTED_TERMS else _summarize(children)
    return {"Type": "UNION", "Query type": name, **measured, CHILDREN: listed}


def _summarize(children: list[Profile]) -> str:
    return f"The number of iterators in the union is {len(children)}"


def limit_details(profile: Any) -> None:
    """Replace the terms of each pattern and of each set of tags by their number, for LIMITED."""
    if isinstance(profile, dict):
        is_expansion = profile.get("Query type") not in (None, "UNION", b"UNION")
        if is_expansion and isinstance(profile[CHILDREN], list):
            profile[CHILDREN] = _summarize(profile[CHILDREN])
        profile = list(profile.values())
    for child in profile if isinstance(profile, list) else ():
        limit_details(child)
