"""Formats the reply of FT.SEARCH."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.module_api import Reply
from sentrio.node.modules.search.searching.hits import Hit, Page
from sentrio.node.modules.search.searching.request import SearchRequest


def format_page(page: Page, request: SearchRequest, protocol: int) -> Reply:
    """Return a map for RESP3, and for RESP2 a flat array that begins with the total."""
    if not request.reports_total:
        page = Page(len(page.hits), page.hits)
    return _format_map(page, request) if protocol == 3 else _format_array(page, request)


def _format_array(page: Page, request: SearchRequest) -> Reply:
    has_details = request.with_scores or request.with_payloads or request.with_sort_keys
    reply: list[object] = [page.total]
    for hit in page.hits:
        reply.append(hit.key)
        if has_details:
            reply += _describe(hit, request).values()
        if not request.omits_content:
            reply.append(hit.content)
    return reply


def _format_map(page: Page, request: SearchRequest) -> Reply:
    results = []
    for hit in page.hits:
        result = {b"id": hit.key, **_describe(hit, request)}
        if not request.omits_content:
            result[b"extra_attributes"] = hit.content
        result[b"values"] = []
        results.append(result)
    return {
        b"attributes": [],
        b"format": b"STRING",
        b"results": results,
        b"total_results": page.total,
        b"warning": [],
    }


def _describe(hit: Hit, request: SearchRequest) -> dict[bytes, object]:
    details: dict[bytes, object] = {}
    if request.with_scores:
        details[b"score"] = hit.score
    if request.with_payloads:
        details[b"payload"] = hit.payload
    if request.with_sort_keys:
        details[b"sortkey"] = _format_sort_key(hit.sort_key)
    return details


def _format_sort_key(value: float | bytes | None) -> bytes | None:
    if value is None:
        return None
    return b"$" + value if isinstance(value, bytes) else b"#%.17g" % value
