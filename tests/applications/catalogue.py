"""The applications, and the marker by which a test says what one of them does here.

`docgen/pages/compatibility.py` makes its page from these markers.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final, TypeVar

import pytest

from tests.applications.packages import REQUIREMENTS
from tests.plugins.suites import long

OURS: Final = "sentrio"
REAL: Final = "redis"
OUR_CLUSTER: Final = "sentrio-cluster"
REAL_CLUSTER: Final = "redis-cluster"
# A cluster of our nodes, which looks like one server.
ROUTED: Final = "sentrio-router"

# What an application needs beyond the commands that every server has: a command, and its name on
# the page. A test is skipped with our node until the node has the command.
SCRIPTS: Final = "EVALSHA"
STREAMS: Final = "XADD"
SEARCH: Final = "FT.SEARCH"
TITLES: Final = {SCRIPTS: "scripts", STREAMS: "streams", SEARCH: "search"}

T = TypeVar("T", bound=Callable[..., Any])

_LOCK_FILE: Final = Path(__file__).with_name("package-lock.json")


@dataclass(frozen=True)
class Application:
    """An application, or a library, and the package that it comes in."""

    name: str
    address: str
    package: str
    from_npm: bool = False
    needs: tuple[str, ...] = (SCRIPTS,)
    in_clusters: bool = False

    def find_version(self) -> str:
        """Return the version that the tests run here."""
        if not self.from_npm:
            pins = dict(line.partition("==")[::2] for line in REQUIREMENTS.read_text().splitlines())
            return pins.get(self.package) or version(self.package)
        packages = json.loads(_LOCK_FILE.read_text(encoding="utf-8"))["packages"]
        return str(packages[f"node_modules/{self.package}"]["version"])


CELERY: Final = Application("Celery", "https://docs.celeryq.dev", "celery")
RQ: Final = Application("RQ", "https://python-rq.org", "rq", needs=(SCRIPTS, STREAMS))
DRAMATIQ: Final = Application("Dramatiq", "https://dramatiq.io", "dramatiq")
DJANGO: Final = Application("Django", "https://docs.djangoproject.com", "django", needs=())
REDIS_PY: Final = Application("redis-py", "https://redis.readthedocs.io", "redis", in_clusters=True)
LIMITS: Final = Application("limits", "https://limits.readthedocs.io", "limits", in_clusters=True)
REDIS_LOCK: Final = Application(
    "python-redis-lock", "https://python-redis-lock.readthedocs.io", "python-redis-lock"
)
BULLMQ: Final = Application(
    "BullMQ",
    "https://docs.bullmq.io",
    "bullmq",
    from_npm=True,
    needs=(SCRIPTS, STREAMS),
    in_clusters=True,
)
IOREDIS: Final = Application(
    "ioredis", "https://github.com/redis/ioredis", "ioredis", from_npm=True, in_clusters=True
)
REDLOCK: Final = Application(
    "redlock",
    "https://github.com/mike-marcacci/node-redlock",
    "redlock",
    from_npm=True,
    in_clusters=True,
)
REDISVL: Final = Application("RedisVL", "https://docs.redisvl.com", "redisvl", needs=(SEARCH,))
LANGGRAPH: Final = Application(
    "LangGraph", "https://github.com/redis-developer/langgraph-redis", "langgraph", needs=(SEARCH,)
)
LANGCHAIN: Final = Application(
    "langchain-redis",
    "https://github.com/langchain-ai/langchain-redis",
    "langchain-redis",
    needs=(SEARCH,),
)
REDIS_OM: Final = Application(
    "Redis OM", "https://github.com/redis/redis-om-python", "redis-om", needs=(SEARCH,)
)

APPLICATIONS: Final = (
    *(CELERY, RQ, DRAMATIQ, DJANGO, REDIS_PY),
    *(LIMITS, REDIS_LOCK, BULLMQ, IOREDIS, REDLOCK),
    *(REDISVL, LANGGRAPH, LANGCHAIN, REDIS_OM),
)


@dataclass(frozen=True)
class Use:
    """What an application does in a test, for the page."""

    application: Application
    text: str


def uses(application: Application, text: str) -> Callable[[T], T]:
    """Mark a test with what the application does in it, and choose the servers.

    It runs with our node, with the real server and with a router, and with a cluster of each kind
    of server if the application supports clusters. The test takes the fixture ``target``.
    """
    # A run on real servers checks only the test itself, so CI does not repeat it.
    # They have no search module.
    kinds = [OURS, ROUTED] if SEARCH in application.needs else [OURS, long(REAL), ROUTED]
    if application.in_clusters:
        kinds += [OUR_CLUSTER, long(REAL_CLUSTER)]
    use = Use(application, text)

    def mark(test: T) -> T:
        marked: T = pytest.mark.uses(use)(test)
        chosen: T = pytest.mark.parametrize("target", kinds, indirect=True)(marked)
        return chosen

    return mark


def list_uses() -> list[Use]:
    """Return what all tests of this folder do, by application."""
    found: list[Use] = []
    for path in sorted(Path(__file__).parent.glob("test_*.py")):
        module = import_module(f"{__package__}.{path.stem}")
        tests = [each for name, each in vars(module).items() if name.startswith("test_")]
        marks = [mark for each in tests for mark in getattr(each, "pytestmark", [])]
        found += [mark.args[0] for mark in marks if mark.name == "uses"]
    return sorted(found, key=lambda use: APPLICATIONS.index(use.application))
