"""The console's URLs. The handlers are in the submodules, and share :mod:`.handling`."""

from __future__ import annotations

from typing import Final

from starlette.routing import Route

from sentrio.cluster.operator.console.pages import (
    actions,
    keys,
    live,
    login,
    overview,
    prompt,
    servers,
)

ROUTES: Final = (
    Route("/", overview.show_overview),
    Route("/failovers", overview.show_failovers),
    Route("/keys", keys.search),
    Route("/keys/value", keys.show_value),
    Route("/keys/analysis", keys.show_analysis),
    Route("/keys/analysis", keys.analyze, methods=["POST"]),
    Route("/keys/indexes", keys.show_indexes),
    Route("/servers/{address}", servers.show_server),
    Route("/prompt", prompt.show_prompt),
    Route("/prompt", prompt.execute, methods=["POST"]),
    Route("/prompt/hint", prompt.give_hint, methods=["POST"]),
    Route("/actions", actions.show_actions),
    Route("/playground", actions.show_playground),
    Route("/confirm/{action}", actions.confirm, methods=["GET", "POST"]),
    Route("/playground/{action}", actions.perform, methods=["POST"]),
    Route("/login", login.log_in, methods=["GET", "POST"]),
    Route("/logout", login.log_out, methods=["POST"]),
    Route("/events", live.stream_events),
    Route("/samples", live.list_samples),
    Route("/status", live.show_status),
    Route("/healthz", live.report_alive),
    Route("/readyz", live.report_alive),
)
