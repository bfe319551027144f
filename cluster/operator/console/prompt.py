"""The command prompt: a connection that keeps its database and transaction between commands.

Like `redis-cli -c`, it follows redirects, and stays with the node that it was sent to. But it only
goes to known nodes: a script can return any redirect, and a connection begins with the password.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

import trio

from sentrio.cluster.operator.console.keyspace import read_redirect
from sentrio.cluster.operator.deployment.errors import Failed, Refused
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.observer.observer import DeploymentObserver
from sentrio.cluster.operator.tool.inspection import format_reply
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.protocol.words import split_words

REPLY_TIMEOUT_SECONDS: Final = 10.0
MAX_REDIRECTS: Final = 5
MAX_OUTPUT_LINES: Final = 1000
MAX_OUTPUT_CHARACTERS: Final = 200_000
MAX_PROMPTS: Final = 20
"""For each user. One more closes the one that was used least recently."""
# These change who the user is, or end the alternation of requests and replies.
UNSUPPORTED: Final = frozenset(
    [
        "auth",
        "hello",
        "reset",
        "quit",
        "monitor",
        "sync",
        "psync",
        "replconf",
        "subscribe",
        "psubscribe",
        "ssubscribe",
        "unsubscribe",
        "punsubscribe",
        "sunsubscribe",
        "client|reply",
        "client|tracking",
        "script|debug",
    ]
)
# Servers flag these as `readonly`, but a script can block a node until someone else kills it.
READ_ONLY_SCRIPTS: Final = frozenset(["eval_ro", "evalsha_ro", "fcall_ro"])
# What a read-only console runs, besides the commands that the server flags as `readonly`.
HARMLESS: Final = frozenset(
    [
        "ping",
        "echo",
        "time",
        "info",
        "role",
        "lastsave",
        "select",
        "command",
        "multi",
        "exec",
        "discard",
        "watch",
        "unwatch",
        "readonly",
        "readwrite",
        "cluster|info",
        "cluster|nodes",
        "cluster|shards",
        "cluster|slots",
        "cluster|keyslot",
        "cluster|myid",
        "cluster|countkeysinslot",
        "client|id",
        "client|info",
        "client|list",
        "memory|stats",
        "memory|doctor",
        "slowlog|get",
        "slowlog|len",
        "latency|latest",
        "latency|history",
        "function|list",
        "pubsub|channels",
        "pubsub|numsub",
        "acl|whoami",
    ]
)


class Outcome(NamedTuple):
    """A formatted reply, and the state of the prompt after it."""

    output: str
    is_error: bool
    address: str
    database: int
    is_in_transaction: bool


class Prompt:
    """One prompt, which begins at ``target``."""

    def __init__(
        self, pool: NodePool, observer: DeploymentObserver, target: Address, is_read_only: bool
    ) -> None:
        self._pool = pool
        self._observer = observer
        self._is_read_only = is_read_only
        self._connection = pool.open(target, REPLY_TIMEOUT_SECONDS)
        self._has_multi = self._has_watch = False
        self._is_lost = False  # the connection of a transaction that the user has not ended yet
        self._lock = trio.Lock()

    async def run(self, line: str) -> Outcome:
        """Execute a line as redis-cli would. Errors become the outcome's output."""
        async with self._lock:
            try:
                reply = await self._execute(line)
            except (Failed, Refused, Unreachable) as error:
                reply = ErrorReply(str(error))
            connection = self._connection
            return Outcome(
                _shorten(format_reply(reply)),
                isinstance(reply, ErrorReply),
                str(connection.address),
                connection.database,
                self._has_multi,
            )

    def close(self) -> None:
        """Disconnect."""
        self._connection.close()

    async def _execute(self, line: str) -> Reply:
        words = None if "\0" in line else split_words(line.encode(errors="replace"))
        if not words:
            raise Refused("Invalid argument(s). Check the quotes.")
        names = [b"|".join(words[:n]).decode(errors="replace").lower() for n in (1, 2)]
        if not UNSUPPORTED.isdisjoint(names):
            raise Refused("The console cannot run this command. Use redis-cli.")
        if self._is_read_only and HARMLESS.isdisjoint(names):
            await self._require_read(names)
        name = names[0]
        is_last = name in ("exec", "discard") or (name == "unwatch" and not self._has_multi)
        # A new connection would execute the rest of a transaction at once, and without its WATCH.
        self._is_lost |= (self._has_multi or self._has_watch) and not self._connection.is_open
        if self._is_lost:
            if is_last:
                self._has_multi = self._has_watch = self._is_lost = False
            hint = "" if is_last else " End it with DISCARD."
            raise Failed(f"The transaction has lost its connection, and was not executed.{hint}")
        if name == "select" and self._has_multi:
            raise Refused("The console cannot follow SELECT in a transaction. Use redis-cli.")
        try:
            reply = await self._send(words)
        finally:
            if is_last and (name != "discard" or self._has_multi):
                self._has_multi = self._has_watch = False
        if reply == b"OK":
            self._has_multi |= name == "multi"
            self._has_watch |= name == "watch"
            if name == "select":
                self._connection.database = int(words[1])
        return reply

    async def _require_read(self, names: list[str]) -> None:
        """Raise Refused unless the server flags a command, or its subcommand, as `readonly`."""
        request = ("COMMAND", "INFO", *names)
        (infos,) = await self._pool.send_repeatable(self._connection.address, [request])
        if isinstance(infos, ErrorReply):
            raise Refused(f"This console is read-only, and cannot check the command: {infos.text}")
        if names[0] in READ_ONLY_SCRIPTS or not any(
            info and b"readonly" in info[2] for info in infos
        ):
            raise Refused("This console is read-only.")

    async def _send(self, words: list[bytes]) -> Reply:
        (reply,) = await self._connection.pipeline([words])
        for _ in range(MAX_REDIRECTS):
            address = self._find_destination(reply)
            if address is None or self._has_multi or self._has_watch:
                break
            old = self._connection
            old.close()
            self._connection = self._pool.open(address, REPLY_TIMEOUT_SECONDS, old.database)
            asking = [[b"ASKING"]] if reply.code == "ASK" else []
            *_, reply = await self._connection.pipeline([*asking, words])
        return reply

    def _find_destination(self, reply: Reply) -> Address | None:
        """Return the node to which a reply redirects, if it is one of the deployment."""
        if isinstance(reply, ErrorReply) and reply.code in ("MOVED", "ASK"):
            with suppress(IndexError, ValueError):
                return self._observer.find_node(read_redirect(reply, self._connection.address))
        return None


class Prompts:
    """The prompts of one user, by a name that each tab chooses."""

    def __init__(self, pool: NodePool, observer: DeploymentObserver, is_read_only: bool) -> None:
        self._pool = pool
        self._observer = observer
        self._is_read_only = is_read_only
        self._prompts: dict[str, Prompt] = {}  # the least recently used first

    def open(self, name: str, target: Address) -> None:
        """Give a tab a new prompt, in place of the one that it may have."""
        if name in self._prompts:
            self._prompts.pop(name).close()
        self._prompts[name] = Prompt(self._pool, self._observer, target, self._is_read_only)
        if len(self._prompts) > MAX_PROMPTS:
            self._prompts.pop(next(iter(self._prompts))).close()

    def find(self, name: str) -> Prompt:
        """Return a tab's prompt. Raises Refused if it has none."""
        if name not in self._prompts:
            raise Refused("The prompt's connection was closed. The next command opens a new one.")
        self._prompts[name] = self._prompts.pop(name)
        return self._prompts[name]

    def close(self) -> None:
        """Disconnect all."""
        for prompt in self._prompts.values():
            prompt.close()


def _shorten(output: str) -> str:
    shown = "\n".join(output[:MAX_OUTPUT_CHARACTERS].split("\n")[:MAX_OUTPUT_LINES])
    return shown if shown == output else f"{shown}\n(The rest of the reply is not shown.)"
