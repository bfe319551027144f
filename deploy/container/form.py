"""Forms the cluster of the nodes in NODES, and reconnects nodes whose addresses have changed.

`form.py form` can be run at any time, in whatever state the nodes are. It waits for all of them,
tells them each other's current addresses, and leaves the rest to `sentrio cluster form`, with
$REPLICAS replicas for each master. That command also applies a changed password or ACL file.

`form.py rejoin HOST:PORT` only tells one node the addresses. Nodes save the addresses of
the others in nodes.conf. If all addresses change at once (`docker-compose down` and `up`), no
node finds another one. CLUSTER MEET with the current address of a known node repairs that.
"""

from __future__ import annotations

import contextlib
import functools
import os
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from sentrio.node.client.address import Address
from sentrio.node.client.blocking import BlockingConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.client.progress import StallTimer, Work, list_work
from sentrio.node.client.topology import NodeLine, parse_view
from sentrio.node.system.escaping import escape_text
from sentrio.node.system.tls import ReloadingContext

STEP_TIMEOUT_SECONDS: Final = float(os.environ.get("FORM_LIMIT", "300"))
"""Seconds that each step may take without progress."""
RETRY_DELAY_SECONDS: Final = 0.5
"""Seconds between two attempts."""
MEET_INTERVAL_SECONDS: Final = 3.0
"""Seconds before CLUSTER MEET is sent again for the same node."""
REPLY_TIMEOUT_SECONDS: Final = 5.0
PASSWORD: Final = os.environ.get("OPERATOR_PASSWORD", "")
SECRET: Final = os.environ.get("SENTRIO_SECRET", "")
CREDENTIALS: Final = Credentials(secret=SECRET) if SECRET else Credentials("default", PASSWORD)
ANNOUNCE_IP: Final = os.environ.get("ANNOUNCE_IP", "")
TLS: Final = os.environ.get("TLS", "")
"""The folder with the certificates, if the nodes speak TLS."""


class FormationError(Exception):
    """The command failed. The text says why."""


class ContainerNode:
    """A node, identified by its host name, which does not change."""

    def __init__(self, text: str) -> None:
        host, _, port = text.rpartition(":")
        if not host or not port.isdigit():
            raise FormationError(f"NODES has {text!r}, which is not host:port")
        self.text = text
        self.host = host
        self.port = int(port)
        # Set by `read_members`.
        self.id = ""
        self.bus_port = 0

    @property
    def address(self) -> tuple[str, int]:
        """The node's current address for other nodes. Raises OSError."""
        return (ANNOUNCE_IP or socket.gethostbyname(self.host), self.port)

    def ask(self, *words: str | int) -> Any:
        """Send a request and return the reply. Raises OSError, also for error replies."""
        address = Address(self.host, self.port)
        connection = BlockingConnection(
            address, CREDENTIALS, REPLY_TIMEOUT_SECONDS, tls=make_tls_context()
        )
        with contextlib.closing(connection):
            try:
                return connection.call(*words)
            except ErrorReply as error:
                raise ConnectionError(f"{self.text}: {error}") from None

    def read_members(self) -> dict[str, NodeLine]:
        """Return the members that the node knows, including itself, by ID. Raises OSError."""
        view = parse_view(self.ask("CLUSTER", "NODES"))
        self.id = view.own.id
        self.bus_port = view.own.bus_port
        return view.members()

    def fields(self) -> dict[str, str]:
        """Return the fields of CLUSTER INFO. Raises OSError."""
        return parse_info(self.ask("CLUSTER", "INFO"))


def make_tls_context() -> ssl.SSLContext | None:
    """Return the context for connections, or None unless the nodes speak TLS. Raises OSError."""
    return _watch_certificates().get() if TLS else None


@functools.cache
def _watch_certificates() -> ReloadingContext:
    others = (f"{TLS}/tls.key", f"{TLS}/ca.crt")
    return ReloadingContext(_load_certificates, f"{TLS}/tls.crt", others)


def _load_certificates() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=f"{TLS}/ca.crt")
    context.check_hostname = False  # like Redis, which trusts each certificate of the authority
    context.load_cert_chain(f"{TLS}/tls.crt", f"{TLS}/tls.key")
    return context


def say(text: str) -> None:
    """Print a line to the container's log."""
    sys.stdout.write(escape_text(f"{text}\n", keep="\n"))
    sys.stdout.flush()


def read_nodes() -> list[ContainerNode]:
    """Return the nodes in NODES. Raises FormationError."""
    nodes = [ContainerNode(word) for word in os.environ.get("NODES", "").replace(",", " ").split()]
    if not nodes:
        raise FormationError("NODES is empty. Set it to the nodes of the cluster: host:port ...")
    return nodes


def fetch_work(nodes: Sequence[ContainerNode]) -> Iterator[Work]:
    """Yield the long-running work of the nodes that answer."""
    for node in nodes:
        with contextlib.suppress(OSError):
            yield from list_work(node.text, parse_info(node.ask("INFO")))


def wait_for(attempt: Callable[[], str], what: str, nodes: Sequence[ContainerNode]) -> None:
    """Retry ``attempt`` until it returns "" instead of a problem.

    Raises FormationError after STEP_TIMEOUT_SECONDS without a new problem or progress of ``nodes``.
    """
    seen: set[str] = set()
    timer = StallTimer(STEP_TIMEOUT_SECONDS, time.monotonic(), [say])
    reported = ""
    while True:
        try:
            problem = attempt()
        except OSError as error:
            problem = str(error)
        if not problem:
            return
        if problem != reported:
            reported = problem
            say(f"waiting for {what}: {problem}")
        if problem not in seen:
            # The attempt has completed a step, which may have moved slots for hours.
            seen.add(problem)
            timer = StallTimer(STEP_TIMEOUT_SECONDS, time.monotonic(), [say])
        if timer.has_expired(time.monotonic(), fetch_work(nodes)):
            raise FormationError(
                f"gave up waiting for {what} after {STEP_TIMEOUT_SECONDS:g} s: {problem}"
            )
        time.sleep(RETRY_DELAY_SECONDS)


class Reconnector:
    """Tells nodes the current addresses of nodes that they already know."""

    def __init__(self, nodes: Sequence[ContainerNode]) -> None:
        self._nodes = nodes
        self._met: dict[tuple[str, str], float] = {}

    def reconnect(self, node: ContainerNode) -> str:
        """Send CLUSTER MEET for each known peer that ``node`` is not connected to.

        Return a description of the problem, or "" if there is none. Raises OSError.
        """
        lines = node.read_members()
        problem = ""
        for other in self._nodes:
            if other is node:
                continue
            if not other.id:
                try:
                    other.read_members()
                except OSError as error:
                    problem = f"{other.text}: {error}"
                    continue
            line = lines.get(other.id)
            if line is None:
                continue
            address = other.address
            if (line.host, line.port) != address or not line.is_connected:
                problem = f"{node.text} is not connected to {other.text} at {address[0]}"
                self._meet(node, other, address)
        return problem

    def _meet(self, node: ContainerNode, other: ContainerNode, address: tuple[str, int]) -> None:
        now = time.monotonic()
        if (
            now - self._met.get((node.id, other.id), -MEET_INTERVAL_SECONDS)
            >= MEET_INTERVAL_SECONDS
        ):
            self._met[node.id, other.id] = now
            node.ask("CLUSTER", "MEET", *address, other.bus_port)

    def reconnect_all(self) -> str:
        """Call :meth:`reconnect` for all nodes, and return the first problem. Raises OSError."""
        problems = [self.reconnect(node) for node in self._nodes]
        return next(filter(None, problems), "")


def run_tool(*words: str) -> None:
    """Run `sentrio cluster`. Raises FormationError if it failed."""
    command = [sys.executable, "-m", "sentrio", "cluster", *words, "--yes"]
    if TLS:
        command += ["--tls", "--cacert", f"{TLS}/ca.crt", "--skip-name-check"]
        command += ["--cert", f"{TLS}/tls.crt", "--key", f"{TLS}/tls.key"]
    say("$ sentrio " + " ".join(command[3:]))
    environment = os.environ | ({"SENTRIO_AUTH": PASSWORD} if CREDENTIALS.password else {})
    code = subprocess.run(command, env=environment, check=False).returncode
    if code:
        raise FormationError(f"`sentrio cluster {words[0]}` failed with exit code {code}")


def form() -> None:
    """Form, grow or reconnect the cluster, as described above. Raises FormationError."""
    nodes = read_nodes()
    for node in nodes:
        wait_for(lambda node=node: "" if node.read_members() else "no reply", node.text, [node])  # type: ignore[misc]
    wait_for(Reconnector(nodes).reconnect_all, "the nodes to connect to each other", nodes)
    options = ("--replicas", os.environ.get("REPLICAS", "1"), "--replace-password")
    run_tool("form", *(node.text for node in nodes), *options)

    def find_unready() -> str:
        states = {node.text: node.fields()["cluster_state"] for node in nodes}
        return ", ".join(f"{text}: {state}" for text, state in states.items() if state != "ok")

    wait_for(find_unready, "cluster_state:ok on all nodes", nodes)
    say(f"the cluster of {len(nodes)} nodes is up")


def rejoin(text: str) -> None:
    """Reconnect one node to the others, as described above. Raises FormationError."""
    nodes = read_nodes()
    own = next((node for node in nodes if node.text == text), None)
    if own is None:
        raise FormationError(f"{text} is not in NODES")
    reconnector = Reconnector(nodes)
    wait_for(lambda: reconnector.reconnect(own), "this node to connect to the others", nodes)


def main(words: Sequence[str]) -> int:
    """Run a command and return the exit code."""
    try:
        if words[:1] == ["form"]:
            form()
        elif words[:1] == ["rejoin"] and len(words) == 2:
            rejoin(words[1])
        else:
            raise FormationError("usage: form.py form | rejoin HOST:PORT")
    except (FormationError, OSError) as error:
        say(f"error: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
