"""The code that all pages share: authentication, timeouts, rendering and error pages."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import parse_qsl, urlencode

import jinja2
import trio
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, PlainTextResponse, RedirectResponse, Response

from sentrio.cluster.operator.console.accounts import PAGE_REPLY_TIMEOUT_SECONDS, Account
from sentrio.cluster.operator.console.jobs import describe_failure
from sentrio.cluster.operator.console.pages.formats import FILTERS
from sentrio.cluster.operator.console.state import Console
from sentrio.cluster.operator.model.errors import Failed, Refused, find_failure
from sentrio.cluster.operator.observer.health import assess
from sentrio.cluster.operator.observer.survey import NodeStatus

T = TypeVar("T")

PAGE_TIMEOUT_SECONDS: Final = 2 * PAGE_REPLY_TIMEOUT_SECONDS
"""The total time that a page waits for the servers."""
MAX_FORM_BYTES: Final = 1 << 20
MAX_FIELDS: Final = 20

TEMPLATES: Final = jinja2.Environment(
    loader=jinja2.FileSystemLoader(Path(__file__).parents[1] / "templates"),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    auto_reload=False,
    trim_blocks=True,
    lstrip_blocks=True,
)
TEMPLATES.filters.update(FILTERS)


def get_console(request: Request) -> Console:
    """Return the console that serves a request."""
    console: Console = request.app.state.console
    return console


def name_cookie(console: Console) -> str:
    """Return the name of the session cookie.

    The name includes the port, because browsers send a cookie to all ports of a host.
    """
    return f"sentrio-{console.settings.address.port}"


async def find_account(request: Request) -> Account | None:
    """Return the account for a request, or None if the user has to log in."""
    console = get_console(request)
    return await console.accounts.find(request.cookies.get(name_cookie(console), ""))


async def read_form(request: Request) -> dict[str, str]:
    """Return the fields of a posted form. Raises Refused."""
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > MAX_FORM_BYTES:
            raise Refused(f"The request has more than {MAX_FORM_BYTES:,} bytes.")
    try:
        return dict(parse_qsl(body.decode(errors="replace"), max_num_fields=MAX_FIELDS))
    except ValueError:
        raise Refused("The request has too many fields.") from None


def render(
    request: Request, account: Account | None, template: str, status: int = 200, **context: Any
) -> HTMLResponse:
    """Render a template. If ``account`` is None, the page gets no data about the deployment."""
    console = get_console(request)
    context |= {"account": account, "settings": console.settings, "path": request.url.path}
    if account is not None:
        survey = console.survey
        context |= {"console": console, "survey": survey, "health": assess(survey)}
    return HTMLResponse(TEMPLATES.get_template(template).render(context), status)


async def within_timeout(work: Awaitable[T]) -> T:
    """Await ``work`` and return its result. Raises Failed after PAGE_TIMEOUT_SECONDS."""
    with trio.move_on_after(PAGE_TIMEOUT_SECONDS):
        return await work
    raise Failed(f"The servers did not answer within {PAGE_TIMEOUT_SECONDS:g} s. Try again.")


async def attempt(work: Awaitable[T]) -> tuple[T | None, str]:
    """Await ``work``, and return ``(result, "")``, or ``(None, message)`` if it fails.

    This is for pages that show the error in place of the result.
    """
    try:
        return await within_timeout(work), ""
    except Exception as error:
        return None, describe_failure(error)


class Visit:
    """An authenticated HTTP request, with the user's account and the URL's parameters."""

    def __init__(self, request: Request, account: Account) -> None:
        self.request = request
        self.account = account
        self.console = get_console(request)
        # A key pattern may contain any bytes, and Latin-1 preserves them all.
        query: str = request.scope["query_string"].decode("latin-1")
        self._query = dict(parse_qsl(query, keep_blank_values=True, encoding="latin-1"))

    def get_bytes(self, name: str) -> bytes:
        """Return a parameter of the URL; empty if it is missing."""
        return self._query.get(name, "").encode("latin-1")

    def get(self, name: str) -> str:
        """Return a parameter of the URL as text; empty if it is missing."""
        return self.get_bytes(name).decode(errors="replace")

    def get_number(self, name: str) -> int:
        """Return a URL parameter as a non-negative integer, 0 if it is missing. Raises Refused."""
        text = self.get_bytes(name) or b"0"
        if not text.isdigit() or len(text) > 20:
            raise Refused(f"'{self.get(name)}' is not a number from 0.")
        return int(text)

    def find_server(self, address: str) -> NodeStatus:
        """Return the deployment's server at ``address``. Raises Refused if there is none.

        This check ensures that a password is never sent to any other server.
        """
        for server in self.console.survey.all():
            if str(server.address) == address:
                return server
        raise Refused(f"The deployment has no server at '{address}'. It may have been removed.")

    def require_changes_allowed(self) -> None:
        """Raise Refused in a read-only console."""
        if self.console.settings.is_read_only:
            raise Refused("This console is read-only.")

    def render(self, template: str, status: int = 200, **context: Any) -> HTMLResponse:
        """Render a template for this request's user."""
        return render(self.request, self.account, template, status, **context)


def page(
    handler: Callable[[Visit], Awaitable[Response]],
) -> Callable[[Request], Awaitable[Response]]:
    """Wrap a page's handler in an endpoint that checks the login and shows errors as pages."""

    @functools.wraps(handler)
    async def handle(request: Request) -> Response:
        account = await find_account(request)
        if account is None:
            if "text/html" not in request.headers.get("accept", ""):
                return PlainTextResponse("Log in first.", 401)
            origin = f"{request.url.path}?{request.url.query}".rstrip("?")
            query = urlencode({"next": origin if request.method == "GET" else "/"})
            return RedirectResponse(f"/login?{query}", 303)
        try:
            return await handler(Visit(request, account))
        except Exception as error:
            status = 400 if isinstance(find_failure(error), Refused) else 503
            return render(request, account, "error.html", status, error=describe_failure(error))

    return handle


async def show_http_error(request: Request, error: Exception) -> Response:
    """Return the page for a URL that the console does not have."""
    assert isinstance(error, HTTPException)
    account = await find_account(request)
    return render(request, account, "error.html", error.status_code, error="There is no such page.")
