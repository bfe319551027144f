"""Runs `sentrio console`, and the browser that looks at it, for tests, benchmarks and the docs."""

from __future__ import annotations

import html
import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import httpx
from playwright.sync_api import Browser, sync_playwright

from sentrio.testing import SENTRIO, scale_timeout, wait_until
from tests.support.machines.hosts import Host

TIMEOUT_SECONDS: Final = 30.0


class Visitor(httpx.Client):
    """A client that sends the headers of a browser on the console's pages, but runs no scripts."""

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(
            base_url=url,
            headers={"origin": url.rstrip("/"), "accept": "text/html"},
            timeout=scale_timeout(TIMEOUT_SECONDS),
            follow_redirects=True,
            trust_env=False,
            **options,
        )

    def read(self, path: str, **parameters: Any) -> str:
        """Return the text of a page."""
        return extract_text(self.get(path, params=parameters or None))

    def wait_for(self, path: str, text: str) -> str:
        """Wait until a page has a text, and return all its text."""
        pages = [""]

        def has_text() -> bool:
            pages[0] = self.read(path)
            return text in pages[0]

        try:
            wait_until(has_text, text, interval=0.05)
        except TimeoutError as error:
            error.add_note(pages[0])
            raise
        return pages[0]

    def log_in(self, user: str, password: str) -> str:
        """Send the login form, and return the text of the page that follows."""
        return extract_text(self.post("/login", data={"user": user, "password": password}))

    def confirm(self, path: str) -> str:
        """Open a confirmation and agree. Return the text of the last page, even an error."""
        response = self.get(path)
        if found := re.search(r'name="question" value="(.*?)"', response.text):
            response = self.post(path, data={"question": html.unescape(found[1])})
        return extract_text(response)

    def run(self, *lines: str, target: str = "", name: str = "test") -> list[str]:
        """Type lines at a prompt, a new one if there is a ``target``. Return the outputs."""
        outputs = []
        for line in lines:
            fields = {"name": name, "line": line, **({"target": target} if target else {})}
            outputs.append(self.post("/prompt", data=fields).json()["output"])
            target = ""
        return outputs


def extract_text(response: httpx.Response) -> str:
    """Return a page's text, with single blanks between its words."""
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", response.text)).split())


@contextmanager
def running_console(
    *words: str, password: str = "", host: Host | None = None
) -> Iterator[tuple[str, int]]:
    """Run `sentrio console` on a free port. Yield its URL and its process ID.

    At the end it must stop on SIGTERM, and must not have logged a traceback.
    """
    command = [*SENTRIO, "console", "--port", "0", "--json", *words]
    with (
        tempfile.TemporaryFile("w+") as log,
        subprocess.Popen(
            host.wrap(command) if host else command,
            env={**os.environ, "SENTRIO_AUTH": password},
            stdout=subprocess.PIPE,
            stderr=log,
        ) as process,
    ):
        try:
            assert process.stdout is not None
            if line := process.stdout.readline():
                yield json.loads(line)["console"], process.pid
        finally:
            process.terminate()
            try:
                process.wait(scale_timeout(TIMEOUT_SECONDS))
            finally:
                process.kill()
                log.seek(0)
                print(errors := log.read(), end="")
        assert process.returncode == 0, errors
        assert "Traceback" not in errors, errors


@contextmanager
def running_up(folder: Path, *words: str, host: Host | None = None) -> Iterator[dict[str, Any]]:
    """Run `sentrio up` in the background. Yield its JSON document."""
    place = ["--dir", str(folder)]
    try:
        command = [*SENTRIO, "up", "--wait", "--json", *place, *words]
        command = host.wrap(command) if host else command
        yield json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    finally:
        subprocess.run([*SENTRIO, "down", *place], stdout=subprocess.DEVNULL, check=False)


@contextmanager
def running_browser(chromium: str) -> Iterator[Browser]:
    """Run the Chromium at a path, without a window."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium)
        try:
            yield browser
        finally:
            browser.close()
