"""Django's own backend for Redis, as a cache and for sessions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from django.conf import settings  # type: ignore[import-untyped]
from django.core.cache import cache  # type: ignore[import-untyped]
from django.http import HttpResponse  # type: ignore[import-untyped]
from django.test import Client, override_settings  # type: ignore[import-untyped]
from django.urls import path  # type: ignore[import-untyped]

from sentrio.testing import wait_until
from tests.applications.catalogue import DJANGO, uses
from tests.applications.target import Target

VALUES = {f"key:{number}": {"value": number} for number in range(30)}


def count_visit(request: Any) -> Any:
    """Reply with how often this visitor has been here."""
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(str(request.session["visits"]))


def leave(request: Any) -> Any:
    request.session.flush()
    return HttpResponse()


urlpatterns = [path("", count_visit), path("leave", leave)]


@contextmanager
def use_site(target: Target) -> Iterator[None]:
    """Use the servers in the way of Django's documentation: by their URL."""
    if not settings.configured:
        settings.configure(SECRET_KEY="secret")
    backend = "django.core.cache.backends.redis.RedisCache"
    with override_settings(
        CACHES={"default": {"BACKEND": backend, "LOCATION": target.url}},
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        ROOT_URLCONF=__name__,
    ):
        yield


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
