"""Replies of a cluster's node, compared step by step with a real node in the same situation.

Each scenario is a script of steps (`cluster_scripts`) for a small cluster of ours and for one of
real nodes. A step is `NAME command...`. NAME is a node (`a`, `b` or `c`), or a further connection
to it (`a2`). The steps `up`, `agree` and `seen NAME` wait. `{a}` and `{b}` stand for the nodes'
IDs, `{x}` for an unknown ID, and `{aport}` for a port. The same placeholders replace these values
in the replies.
"""

from __future__ import annotations

import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import pytest

from sentrio.testing import ClusterNode
from tests.conftest import require_oracle
from tests.differential.cluster_scripts import ALONE, ASKING, MIGRATION, REPLICA, SCRIPTS
from tests.support.clients.wire import Client, Map, Reply, Verbatim, call, render
from tests.support.deployments.clusters import OURS, REAL, make_cluster

NOBODY: Final = "f" * 40
# Errors that newer versions have reworded since 7.0, the oracle: theirs, ours.
_NO_BY: Final = "-ERR BY option of SORT denied in Cluster mode"
_NO_GET: Final = "-ERR GET option of SORT denied in Cluster mode"
_FOREIGN: Final = " when keys formed by the pattern may be in different slots."
REWORDED: Final = {
    (
        "-ERR wrong number of arguments for 'cluster|replicate' command",
        "-ERR unknown subcommand or wrong number of arguments for 'REPLICATE'. Try CLUSTER HELP.",
    ),
    (f"{_NO_BY}.", _NO_BY + _FOREIGN),
    (f"{_NO_GET}.", _NO_GET + _FOREIGN),
    ("-ERR Invalid TCP base port specified: x", "-ERR Invalid base port specified: x"),
    ("-ERR Invalid TCP bus port specified: x", "-ERR Invalid bus port specified: x"),
}

# A node's config epoch in CLUSTER NODES.
EPOCH: Final = re.compile(r"(?<= - )\d+(?= connected)")


def is_same(ours: str, theirs: str) -> bool:
    """Return whether our reply is as it should be.

    Epochs may be larger than those of real nodes: a node that has imported a slot takes a new one
    if the slot's old owner turns out to have a larger epoch, and could take the slot back.
    """
    epochs = zip(EPOCH.findall(ours), EPOCH.findall(theirs), strict=False)
    return (
        ours == theirs
        or (theirs, ours) in REWORDED
        or (
            EPOCH.sub("", ours) == EPOCH.sub("", theirs)
            and all(int(own) >= int(real) for own, real in epochs)
        )
    )


class Stage:
    """A cluster, and the connections that a scenario opens to it."""

    def __init__(
        self, kind: str, nodes: int, masters: int, replicas: dict[int, int], protocol: int
    ) -> None:
        self.protocol = protocol
        self.cluster = make_cluster([kind] * nodes, require_oracle()).start()
        self.names: dict[str, str] = {}
        self._connections: dict[str, Client] = {}
        try:
            if masters:
                self.cluster.form(masters, replicas)
            self.learn_names()
        except BaseException:
            self.cluster.stop()
            raise

    def learn_names(self) -> None:
        """Read the nodes' IDs, which CLUSTER RESET HARD changes."""
        self.names = {
            letter: node.id for letter, node in zip("abc", self.cluster.nodes, strict=False)
        }

    def node(self, who: str) -> ClusterNode:
        return self.cluster[ord(who[0]) - ord("a")]

    def connection(self, who: str) -> Client:
        if who not in self._connections:
            self._connections[who] = Client(self.node(who), self.protocol)
        return self._connections[who]

    def run(self, step: str) -> str:
        """Run one step, and return the reply with placeholders."""
        who, *words = shlex.split(step)
        nodes = self.cluster.nodes
        if who == "agree":
            self.cluster.wait_for_agreement()
        elif who == "up":
            self.cluster.wait_until(
                lambda: all(node.is_up for node in nodes), "the cluster's being up"
            )
        elif who == "seen":
            name = self.names[words[0]]
            self.cluster.wait_until(
                lambda: all(name in render(call(node, "CLUSTER", "SLOTS")) for node in nodes),
                "everybody's seeing the replica",
            )
        else:
            client = self.connection(who)
            client.send(*map(self._fill, words))
            reply = self.hide(client.read())
            if words[-1] == "HARD":
                self.learn_names()
            return reply
        return ""

    def _fill(self, word: str) -> bytes:
        for letter, name in self.names.items():
            word = word.replace(f"{{{letter}}}", name)
        word = word.replace("{x}", NOBODY)
        for letter, node in zip("abc", self.cluster.nodes, strict=False):
            word = word.replace(f"{{{letter}port}}", str(node.port))
            word = word.replace(f"{{{letter}bus}}", str(node.bus_port))
        return word.encode("latin-1").decode("unicode_escape").encode("latin-1")

    def hide(self, reply: Reply) -> str:
        """Convert a reply to text, with placeholders for IDs and ports.

        What depends on time is left out, and what depends on the order in which a node knows the
        others is sorted.
        """
        match reply:
            case bytes() if b"connected" in reply:
                text = "\n".join(sorted(map(self._hide_names, reply.decode().splitlines())))
            case Verbatim(form, lines) if b"connected" in lines:
                text = f"={form!r}" + self.hide(lines)
            case list() if reply and isinstance(reply[0], Map | list):
                text = "\n".join(sorted(self._hide_names(render(item)) for item in reply))
            case _:
                text = self._hide_names(render(reply))
        return text

    def _hide_names(self, text: str) -> str:
        for letter, name in self.names.items():
            text = text.replace(name, f"{{{letter}}}")
        text = re.sub("[0-9a-f]{40}", "{other}", text)
        for letter, node in zip("abc", self.cluster.nodes, strict=False):
            text = text.replace(str(node.port), f"{{{letter}port}}")
            text = text.replace(str(node.bus_port), f"{{{letter}bus}}")
        text = re.sub(r"(slave|master|handshake) (\S+) \d+ \d+ ", r"\1 \2 ", text)
        text = re.sub(r"'replication-offset'(,|:) \d+", "'replication-offset'", text)
        return re.sub("'health'(,|:) '(online|loading)'", "'health'", text)

    def close(self) -> None:
        for client in self._connections.values():
            client.close()
        self.cluster.stop()


@pytest.mark.long_except("scripts")
@pytest.mark.parametrize(
    ("script", "nodes", "masters", "replicas", "protocol"),
    [
        pytest.param(ALONE, 1, 0, {}, 2, id="alone-resp2"),
        pytest.param(ALONE, 1, 0, {}, 3, id="alone-resp3"),
        pytest.param(MIGRATION, 2, 2, {}, 2, id="migration"),
        pytest.param(ASKING, 2, 2, {}, 2, id="asking"),
        pytest.param(REPLICA, 3, 2, {2: 0}, 3, id="replica"),
        pytest.param(SCRIPTS, 3, 2, {2: 0}, 2, id="scripts"),
    ],
)
def test_cluster_replies_match_redis(
    script: str, nodes: int, masters: int, replicas: dict[int, int], protocol: int
) -> None:
    require_oracle()
    stages: list[Stage] = []
    transcript: list[str] = []
    try:
        with ThreadPoolExecutor(2) as pool:
            started = [
                pool.submit(Stage, kind, nodes, masters, replicas, protocol)
                for kind in (OURS, REAL)
            ]
        stages = [future.result() for future in started if future.exception() is None]
        for future in started:
            future.result()
        differences = 0
        for step in script.strip().splitlines():
            ours, theirs = (stage.run(step) for stage in stages)
            if is_same(ours, theirs):
                transcript.append(f"> {step}\n  {ours}")
            else:
                differences += 1
                transcript.append(f"> {step}\n  {ours}\n  {theirs}   <--- (the real one)")
        assert not differences, "\n".join(transcript)
    finally:
        for stage in stages:
            stage.close()
