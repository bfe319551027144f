"""Records what real applications send, so that it can be sent again to each server.

Each application does a few hundred units of its work at a Redis server, whose MONITOR shows the
requests. The recording keeps those that one connection can repeat from an empty database.
"""

from __future__ import annotations

import io
import os
import threading
from collections.abc import Callable
from contextlib import redirect_stdout
from dataclasses import dataclass
from typing import Final

from django.core.cache import cache  # type: ignore[import-untyped]
from django.test import Client as Visitor  # type: ignore[import-untyped]
from limits import parse
from limits.storage import storage_from_string
from limits.strategies import STRATEGIES
from redis import Redis
from rq import Queue

from bench.cpu.catalogue import Request
from sentrio.node.protocol.words import split_words
from sentrio.testing import ServerProcess, wait_until
from tests.applications import tasks
from tests.applications.celery_app import make_app
from tests.applications.django_app import use_site
from tests.applications.packages import install_packages
from tests.applications.programs import Programs
from tests.applications.target import Target
from tests.applications.workers import await_rq_result, start_celery_worker, start_rq_worker
from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import NULL_ARRAY, NULL_BULK, Client, Error, Simple

JOBS: Final = 200
TIMEOUT_SECONDS: Final = 300.0
END: Final = b"end-of-recording"
# These concern a connection, or report on the server.
LEFT_OUT: Final = frozenset(
    (
        *(b"client", b"hello", b"info", b"ping", b"select", b"script"),
        *(b"psubscribe", b"punsubscribe", b"subscribe", b"unsubscribe"),
    )
)
BLOCKING: Final = frozenset((b"blmove", b"blpop", b"brpop", b"bzpopmin", b"xread"))


@dataclass(frozen=True, slots=True)
class Recording:
    """The requests that load scripts, and the others in groups, of which a transaction is one."""

    scripts: list[Request]
    groups: list[list[Request]]


def run_celery(target: Target, programs: Programs) -> None:
    app = make_app(target.url)
    results = [app.tasks["add"].delay(number, 1) for number in range(JOBS)]
    start_celery_worker(programs, target)
    for result in results:
        result.get(timeout=TIMEOUT_SECONDS)
    app.close()


def run_rq(target: Target, programs: Programs) -> None:
    queue = Queue(connection=Redis(port=target.port))
    jobs = [queue.enqueue(tasks.add, number, 1) for number in range(JOBS // 4)]  # each one forks
    start_rq_worker(programs, target)
    for job in jobs:
        await_rq_result(job)


def run_bullmq(target: Target, programs: Programs) -> None:
    server = target.servers[0]
    server.call("RPUSH", "todo", *range(JOBS))
    packages = install_packages(ROOT / ".pytest_cache" / "d" / "applications")
    script = ROOT / "tests" / "applications" / "bullmq_record.js"
    programs.start("node", os.fspath(script), str(target.port), NODE_PATH=os.fspath(packages))
    wait_until(lambda: server.call("LLEN", "runs") == JOBS, "all jobs", timeout=TIMEOUT_SECONDS)


def run_django(target: Target, programs: Programs) -> None:
    with use_site(target):
        visitors = [Visitor() for _ in range(JOBS // 4)]
        for number in range(JOBS):
            visitors[number % len(visitors)].get("/")
            cache.get_or_set(f"page:{number % 40}", "<p>A lamp for the desk</p>" * 40)
            cache.get_many([f"page:{each}" for each in range(number % 30, number % 30 + 5)])


def run_rate_limiter(target: Target, programs: Programs) -> None:
    limit = parse("15/hour")
    for strategy in STRATEGIES.values():
        limiter = strategy(storage_from_string(target.url, key_prefix=strategy.__name__))
        for number in range(JOBS):
            limiter.hit(limit, f"user:{number % 20}")


APPLICATIONS: Final[dict[str, Callable[[Target, Programs], None]]] = {
    "Celery": run_celery,
    "RQ": run_rq,
    "BullMQ": run_bullmq,
    "Django (sessions, cache)": run_django,
    "limits (rate limiter)": run_rate_limiter,
}


def record(server: ServerProcess, run: Callable[[Target, Programs], None]) -> Recording:
    """Run an application at an empty server, and return its requests."""
    target = Target([server])
    target.clear()
    lines: list[bytes] = []
    programs = Programs()
    with Client(server, timeout=TIMEOUT_SECONDS) as monitor:
        monitor("MONITOR")

        def listen() -> None:
            while isinstance(line := monitor.read(), Simple) and END not in line.text:
                lines.append(line.text)

        listener = threading.Thread(target=listen)
        listener.start()
        try:
            run(target, programs)
        finally:
            with redirect_stdout(io.StringIO()):  # it prints their logs
                programs.kill()
            server.call("ECHO", END)
            listener.join()
    recording = _parse(lines)
    return Recording(recording.scripts, _select_repeatable(server, recording))


def _parse(lines: list[bytes]) -> Recording:
    recording = Recording([], [])
    transactions: dict[bytes, list[Request]] = {}  # by the client's address
    for line in lines:
        head, _, words = line.partition(b"] ")
        client = head.rpartition(b" ")[2]
        request = split_words(words)
        if client == b"lua" or not request:
            continue
        name = request[0].lower()
        if name == b"script" and request[1].lower() == b"load":
            recording.scripts.append(request)
        elif name in LEFT_OUT:
            continue
        elif name == b"multi":
            transactions[client] = [request]
        elif client in transactions:
            transactions[client].append(request)
            if name in (b"exec", b"discard"):
                recording.groups.append(transactions.pop(client))
        else:
            recording.groups.append([request])
    return recording


def _select_repeatable(server: ServerProcess, recording: Recording) -> list[list[Request]]:
    """Return the groups without requests that fail (NOSCRIPT) or would wait for another client."""
    selected = []
    with Client(server) as client:
        client("FLUSHALL")
        for group in recording.groups:
            if group[0][0].lower() in BLOCKING:
                replies = client.pipeline([[b"MULTI"], *group, [b"EXEC"]])
                if replies[-1] in ([NULL_ARRAY], [NULL_BULK]):
                    continue
            elif any(isinstance(reply, Error) for reply in client.pipeline(group)):
                continue
            selected.append(group)
    return selected
