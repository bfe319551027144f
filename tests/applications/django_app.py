"""A Django site that keeps its cache and its sessions in Redis."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.conf import settings  # type: ignore[import-untyped]
from django.http import HttpResponse  # type: ignore[import-untyped]
from django.test import override_settings  # type: ignore[import-untyped]
from django.urls import path  # type: ignore[import-untyped]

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
