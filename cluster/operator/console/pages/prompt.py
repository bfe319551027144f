"""The command prompt."""

from __future__ import annotations

from starlette.responses import JSONResponse, Response

from sentrio.cluster.operator.console.pages.handling import Visit, page, read_form
from sentrio.cluster.operator.console.prompt import Outcome
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.observer.survey import ServerRole
from sentrio.cluster.operator.prompt.hints import find_hint
from sentrio.cluster.operator.prompt.precautions import may_have_secret


@page
async def show_prompt(visit: Visit) -> Response:
    """Show the prompt. Its default target is a router, if any, since a router serves all keys."""
    survey = visit.console.survey
    targets = sorted([*survey.routers, *survey.nodes], key=lambda each: not each.is_reachable)
    visit.account.reports.commands.request()
    return visit.render("prompt.html", targets=targets)


@page
async def give_hint(visit: Visit) -> Response:
    """Return the help and the completions for the unfinished command in the form's `line`.

    The request is a POST, because a line may contain a password, and proxies log URLs.
    """
    line = (await read_form(visit.request)).get("line", "")
    report = visit.account.reports.commands.request()
    hint = find_hint(report.value or {}, line)
    return JSONResponse(hint._asdict() | {"is_known": bool(report.value), "error": report.error})


@page
async def execute(visit: Visit) -> Response:
    """Run the form's `line` in the prompt called `name`, after connecting to `target` if given.

    For a destructive command, the response is a confirmation question, unless `confirmed` is set.
    The line runs only in the database and the transaction that the form's `label` shows.
    """
    form = await read_form(visit.request)
    name, line, prompts = form.get("name", "")[:64], form.get("line", ""), visit.account.prompts
    label = form.get("label", "")
    try:
        if "target" in form:
            server = visit.find_server(form["target"])
            if server.role is ServerRole.SENTINEL:
                raise Refused("The prompt does not connect to sentinels. Use `sentrio cli`.")
            prompts.open(name, server.address, label)
        outcome = await prompts.find(name).run(line, "confirmed" in form, label)
    except Refused as error:
        outcome = Outcome(f"(error) {error}", True, "")
    return JSONResponse(outcome._asdict() | {"has_secret": may_have_secret(line)})
