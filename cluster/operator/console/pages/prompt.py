"""The command prompt."""

from __future__ import annotations

from starlette.responses import JSONResponse, Response

from sentrio.cluster.operator.console.pages.formats import format_data
from sentrio.cluster.operator.console.pages.handling import Visit, page, read_form
from sentrio.cluster.operator.deployment.errors import Refused
from sentrio.cluster.operator.observer.survey import ServerRole


@page
async def show_prompt(visit: Visit) -> Response:
    """Show the prompt. It begins at a router if there is one, since that serves all keys."""
    survey = visit.console.survey
    targets = sorted([*survey.routers, *survey.nodes], key=lambda each: not each.is_reachable)
    visit.account.reports.commands.request()
    return visit.render("prompt.html", targets=targets)


@page
async def list_commands(visit: Visit) -> Response:
    """Return the help for all commands, or null while it is being fetched."""
    report = visit.account.reports.commands.request()
    return JSONResponse({"commands": report.value, "error": report.error})


@page
async def execute(visit: Visit) -> Response:
    """Run `line` in the prompt `name`. With `target`, connect to that server first."""
    form = await read_form(visit.request)
    name, prompts = form.get("name", "")[:64], visit.account.prompts
    try:
        if "target" in form:
            server = visit.find_server(form["target"])
            if server.role is ServerRole.SENTINEL:
                raise Refused("The prompt does not connect to sentinels. Use redis-cli.")
            prompts.open(name, server.address)
        outcome = await prompts.find(name).run(form.get("line", ""))
    except Refused as error:
        return JSONResponse({"output": f"(error) {error}", "is_error": True, "address": None})
    text = outcome.output.replace("\r\n", "\n").encode(errors="replace")
    shown = format_data(text, len(text), keep="\n\t") or '""'
    return JSONResponse(outcome._replace(output=shown)._asdict())
