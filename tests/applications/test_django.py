"""Django's own backend for Redis, as a cache and for sessions."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from django.core.cache import cache  # type: ignore[import-untyped]
from django.test import Client  # type: ignore[import-untyped]

from sentrio.testing import wait_until
from tests.applications.catalogue import DJANGO, uses
from tests.applications.django_app import VALUES, use_site
from tests.applications.target import Target


@pytest.fixture(autouse=True)
def site(target: Target) -> Iterator[None]:
    with use_site(target):
        yield


@uses(DJANGO, "caches values, one at a time and many at once, counts in them, and lets them expire")
def test_cache(target: Target) -> None:
    cache.set_many(VALUES, timeout=1000)
    assert cache.get_many([*VALUES, "none"]) == VALUES
    assert not cache.add("key:1", "other")
    assert cache.get_or_set("count", lambda: 7) == 7
    assert cache.incr("count", 3) == 10
    with pytest.raises(ValueError, match="not found"):
        cache.incr("none")
    assert cache.touch("key:1", timeout=1)
    wait_until(lambda: cache.get("key:1") is None, "the value has expired")
    cache.delete_many(list(VALUES))
    assert cache.get_many(VALUES) == {}
    assert cache.has_key("count")
    cache.clear()
    assert not cache.has_key("count")


@uses(DJANGO, "keeps the sessions of its visitors")
def test_sessions(target: Target) -> None:
    visitors = [Client() for _ in range(10)]
    for count in (b"1", b"2", b"3"):
        assert {visitor.get("/").content for visitor in visitors} == {count}
    visitors[0].get("/leave")
    assert [visitor.get("/").content for visitor in visitors[:2]] == [b"1", b"4"]
