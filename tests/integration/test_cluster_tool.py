"""`sentrio cluster` with real nodes: every command, also under load and interrupted anywhere."""

from __future__ import annotations

import os
import random
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from sentrio.node.client.connection import AsyncConnection
from sentrio.testing import SENTRIO, ClusterNode, scale_timeout, wait_until
from tests.conftest import StartServer, require_oracle
from tests.plugins.suites import long
from tests.support.clients.wire import NULL_BULK, Client, Error, ask, call
from tests.support.deployments.clusters import (
    Books,
    Outcome,
    nodes_running,
    plant,
    read_keys,
    requiring_password,
    run_tool,
)
from tests.support.deployments.servers import node_command
from tests.support.machines.terminals import Terminal, on_terminal
from tests.support.samples.tags import tags_of

COMMANDS = {"redis": require_oracle, "ours": node_command}
KINDS = os.environ.get("SENTRIO_CLUSTER_KINDS", "redis").split(",")


@pytest.fixture(scope="module", params=KINDS)
def command(request: pytest.FixtureRequest) -> list[str]:
    """The command that starts a node."""
    return COMMANDS[request.param]()


@pytest.fixture(scope="module")
def shared(command: list[str]) -> Iterator[list[ClusterNode]]:
    """Six nodes, formed by `create` into three masters with a replica each; masters first."""
    with nodes_running(command, 6) as nodes:
        outcome = run_tool("create", *(node.endpoint for node in nodes), "--replicas", "1", "--yes")
        assert outcome.code == 0, outcome
        assert "All 16384 slots are covered by 3 masters" in outcome.stdout
        yield nodes


@pytest.fixture
def masters(shared: list[ClusterNode]) -> list[ClusterNode]:
    """The three masters of a healthy cluster without keys, in the order of their slots."""
    views = {node.id: node for node in shared}
    view = shared[0].view()
    found = [views[node_id] for node_id, line in view.lines.items() if line.is_master]
    for node in found:
        call(node, "FLUSHALL")
    if check(shared[0]).code != 0:
        # Repair what an earlier test has left, so that only that test fails.
        run_tool("fix", shared[0].endpoint, "--yes", "--conflicts", "owner")
    return sorted(found, key=lambda node: min(node.view().own.slot_set, default=99999))


@pytest.fixture(scope="module")
def shared_small(command: list[str]) -> Iterator[list[ClusterNode]]:
    """Three nodes, which each test connects as it needs them."""
    with nodes_running(command, 3, "--cluster-node-timeout", "1000") as nodes:
        yield nodes


@pytest.fixture
def small(shared_small: list[ClusterNode]) -> list[ClusterNode]:
    """Three empty nodes that do not know each other."""
    for node in shared_small:
        ask(node, "FLUSHALL")
        call(node, "CLUSTER", "RESET", "HARD")
    return shared_small


def check(node: ClusterNode, *words: str) -> Outcome:
    return run_tool("check", node.endpoint, *words)


def check_strictly(node: ClusterNode, *words: str) -> Outcome:
    """Treat warnings as problems, except those that every cluster of a test has."""
    ignored = [f"--ignore={kind}" for kind in ("placement", "persistence", "no-failover")]
    return check(node, "--strict", *ignored, *words)


def list_errors(outcome: Outcome) -> list[str]:
    """Return the kinds of errors of `check`. There may be a warning while a replica resyncs."""
    return [each["kind"] for each in outcome.document["findings"] if each["severity"] == "error"]


def fill(node: ClusterNode, slots: Sequence[int], each: int) -> dict[bytes, bytes]:
    """Write ``each`` keys to each of the slots, which the node must own; return the data."""
    keys: dict[bytes, bytes] = {}
    tags = tags_of(slots)
    for slot in slots:
        for n in range(each):
            keys[b"{%s}%d" % (tags[slot], n)] = b"value %d of %d" % (n, slot)
    with Client(node) as client:
        replies = client.pipeline([[b"SET", key, value] for key, value in keys.items()])
    assert not [reply for reply in replies if isinstance(reply, Error)]
    return keys


def contents(nodes: Sequence[ClusterNode]) -> dict[bytes, bytes]:
    """Return all keys, which must be strings, and check that none is on two nodes."""
    found: dict[bytes, bytes] = {}
    for node in nodes:
        keys = sorted(read_keys(node))
        with Client(node) as client:
            values = client.pipeline([[b"GET", key] for key in keys])
        for key, value in zip(keys, values, strict=True):
            assert key not in found, key
            assert isinstance(value, bytes), (node.endpoint, key, value)
            found[key] = value
    return found


# Commands that do not move slots.


def test_create_is_idempotent(shared: list[ClusterNode]) -> None:
    words = ["create", *(node.endpoint for node in shared), "--replicas", "1"]
    outcome = run_tool(*words)
    assert outcome.code == 0, outcome
    assert "already form a cluster" in outcome.stdout
    assert run_tool(*words, "--json").document["changed"] is False
    other = run_tool("create", *(node.endpoint for node in shared))
    assert other.code == 4
    assert "has 3 masters and 3 replicas instead of 6 and 0" in other.stdout
    less = run_tool("create", *(node.endpoint for node in shared[:3]))
    assert less.code == 4
    assert "belongs to another cluster" in less.stdout


def test_check_info_and_nodes_describe_a_healthy_cluster(
    shared: list[ClusterNode], masters: list[ClusterNode]
) -> None:
    wait_until(lambda: check_strictly(shared[4]).code == 0, "the replicas")
    sound = check(shared[4])
    assert sound.code == 0, sound
    assert "All 16384 slots are covered" in sound.stdout
    document = check(shared[4], "--json").document
    assert document["ok"] is True
    assert [each["kind"] for each in document["findings"]] == ["placement", "persistence"]
    assert check(shared[4], "--strict").code == 1
    assert len(document["nodes"]) == 6
    fill(masters[0], [min(masters[0].view().own.slot_set)], 5)
    info = run_tool("info", shared[0].endpoint, "--json").document
    assert info["keys"] == 5
    assert [len(master["replicas"]) for master in info["masters"]] == [1, 1, 1]
    assert "5 keys in 3 masters" in run_tool("info", shared[0].endpoint).stdout
    nodes = run_tool("nodes", shared[0].endpoint)
    assert nodes.code == 0
    assert all(node.id in nodes.stdout for node in shared)


def test_call_and_set_timeout(shared: list[ClusterNode]) -> None:
    everywhere = run_tool("call", shared[0].endpoint, "ECHO", "--hello")
    assert everywhere.code == 0
    assert everywhere.stdout.count(": --hello\n") == 6
    masters = run_tool("call", "--only-masters", "--json", shared[0].endpoint, "ROLE")
    assert [reply["reply"][0] for reply in masters.document["replies"]] == ["master"] * 3
    replicas = run_tool("call", "--only-replicas", shared[0].endpoint, "SET", "x", "y")
    assert replicas.code == 1
    assert replicas.stdout.count("(error) MOVED") == 3
    assert run_tool("set-timeout", shared[0].endpoint, "50").code == 4
    assert run_tool("set-timeout", shared[0].endpoint, "4000").code == 0
    for node in shared:
        assert call(node, "CONFIG", "GET", "cluster-node-timeout") == [
            b"cluster-node-timeout",
            b"4000",
        ]


def test_check_reports_unreachable_and_non_cluster_nodes(
    shared: list[ClusterNode], start_oracle: StartServer
) -> None:
    nobody = run_tool("check", "127.0.0.1:1", "--timeout", "5")
    assert nobody.code == 3
    assert "Connection refused" in nobody.stdout
    assert run_tool("check", "127.0.0.1:1", "--json").document["exit_code"] == 3
    assert run_tool("check", "nowhere").code == 2
    alone = start_oracle()
    single = run_tool("check", f"127.0.0.1:{alone.port}")
    assert single.code == 4
    assert "is not a cluster node" in single.stdout
    os.kill(alone.pid, signal.SIGSTOP)
    try:
        silent = run_tool("check", f"127.0.0.1:{alone.port}", "--timeout", "0.2")
    finally:
        os.kill(alone.pid, signal.SIGCONT)
    assert silent.code == 3
    assert "no answer within 0.2 s" in silent.stdout


# Moving slots.


@pytest.mark.long
def test_reshard_under_load(
    shared: list[ClusterNode], masters: list[ClusterNode], tmp_path: Path
) -> None:
    with Books(masters) as books:
        for target, count in ((masters[1], 3000), (masters[0], 5000)):
            outcome = run_tool(
                *("reshard", shared[0].endpoint, "--from", "all", "--to", target.id),
                *("--slots", str(count), "--yes", "--json"),
                state=tmp_path,
            )
            assert outcome.code == 0, outcome
            assert outcome.document["moved"]["slots"] == count
        before = books.requests
        wait_until(lambda: books.requests > before + 50, "traffic", 30)
    books.audit(masters)
    assert check(shared[0]).code == 0
    assert not list(tmp_path.rglob("*.json"))  # the saved plan is deleted


def test_reshard_moves_nothing_without_a_confirmed_valid_plan(
    shared: list[ClusterNode], masters: list[ClusterNode]
) -> None:
    words = ["reshard", shared[0].endpoint, "--to", masters[0].id, "--slots", "10", "--from", "all"]
    before = masters[0].view().ownership()
    planned = run_tool(*words, "--dry-run", "--json")
    assert planned.code == 0
    assert sum(step["slots_count"] for step in planned.document["plan"]) == 10
    declined = run_tool(*words, input="n\n")
    assert declined.code == 5
    assert "Plan" in declined.stdout
    assert run_tool(*words).code == 4  # no input to confirm the plan
    assert run_tool("reshard", shared[0].endpoint, "--to", masters[0].id).code == 2
    assert run_tool(*words[:4], "--slots", "16384", "--from", "all", "--yes").code == 4
    assert run_tool(*words[:4], "--slots", "10", "--from", shared[0].id[:7] + "x").code == 4
    assert masters[0].view().ownership() == before


def test_questions_are_asked_again(masters: list[ClusterNode], tmp_path: Path) -> None:
    """A typing error at any question of `reshard` is explained, and does not end the command."""
    entry, target = masters[0], masters[1]
    had = len(target.view().own.slot_set)
    with tool_on_terminal(["reshard", str(entry.port)], tmp_path) as terminal:
        for question, answer, error in (
            ("Which master", "nothing", "The cluster has no node 'nothing'"),
            ("Which master", str(target.port), ""),
            ("How many", "many", "'many' is not a number from 1 to"),
            ("How many", "0", "'0' is not a number from 1 to"),
            ("How many", "16384", "'16384' is not a number from 1 to"),
            ("How many", "7", ""),
            ("From which", str(target.port), "The target cannot be one of the sources"),
            ("From which", "al", "The cluster has no node 'al'"),
            ("From which", "all", ""),
            ("Move these slots?", "perhaps", "invalid input"),
            ("Move these slots?", "y", ""),
        ):
            terminal.wait_for(question)
            terminal.type(f"{answer}\n")
            terminal.wait_for(error)
        assert terminal.wait() == 0, terminal.text
    assert len(target.view().own.slot_set) == had + 7


@pytest.mark.long
@pytest.mark.parametrize(
    ("key", "text", "code"),
    [("\x04", "use --to", 4), ("\x03", "Interrupted", 130)],
    ids=["end", "Ctrl-C"],
)
def test_reshard_prompts_can_be_cancelled(
    masters: list[ClusterNode], key: str, text: str, code: int, tmp_path: Path
) -> None:
    with tool_on_terminal(["reshard", str(masters[0].port)], tmp_path) as terminal:
        terminal.wait_for("Which master")
        terminal.press(key, text)
        assert terminal.wait() == code


def tool_on_terminal(words: Sequence[str], folder: Path) -> AbstractContextManager[Terminal]:
    """Run `sentrio cluster` on a terminal."""
    command = [*SENTRIO, "cluster", *words]
    return on_terminal(command, {**os.environ, "XDG_STATE_HOME": str(folder)}, folder)


@pytest.mark.long
def test_rebalance(shared: list[ClusterNode], masters: list[ClusterNode]) -> None:
    keys: dict[bytes, bytes] = {}
    for node in masters:
        keys |= fill(node, sorted(node.view().own.slot_set)[:40:4], 3)
    weights = ["--weight", f"{masters[0].id}=2", "--weight", f"{masters[1].port}=0"]
    simulated = run_tool("rebalance", shared[0].endpoint, *weights, "--simulate", "--json")
    assert simulated.code == 0, simulated
    assert simulated.document["done"] is False
    outcome = run_tool("rebalance", shared[0].endpoint, *weights, "--yes")
    assert outcome.code == 0, outcome
    assert [len(node.view().own.slot_set) for node in masters] == [10923, 0, 5461]
    again = run_tool("rebalance", shared[0].endpoint, "--yes", "--threshold", "60")
    assert "No slots to move" in again.stdout
    refused = run_tool("rebalance", shared[0].endpoint, "--weight", f"{masters[1].id}=1")
    assert refused.code == 4
    back = run_tool("rebalance", shared[0].endpoint, "--use-empty-masters", "--yes")
    assert back.code == 0, back
    assert sorted(len(node.view().own.slot_set) for node in masters) == [5461, 5461, 5462]
    assert contents(masters) == keys


class Stopped(BaseException):
    """Raised to simulate a kill of the tool."""


def run_until(monkeypatch: pytest.MonkeyPatch, requests: int, *words: str, state: Path) -> bool:
    """Run the tool, but stop it after ``requests`` pipelines; return whether it finished before."""
    left = requests
    pipeline = AsyncConnection.pipeline

    async def counted(self: AsyncConnection, *arguments: Any, **options: Any) -> Any:
        nonlocal left
        if left == 0:
            raise Stopped
        left -= 1
        return await pipeline(self, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(AsyncConnection, "pipeline", counted)
        try:
            outcome = run_tool(*words, state=state)
        except Stopped:
            return False
        assert outcome.code == 0, outcome
        return True


@pytest.mark.long
@pytest.mark.parametrize("then", ["again", long("fix")])
def test_interrupted_reshard_is_repaired_by_a_rerun_or_fix(
    then: str,
    shared: list[ClusterNode],
    masters: list[ClusterNode],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After an interruption before any request, a second run or `fix` repairs the cluster."""
    source, target = masters[0], masters[1]
    chance = random.Random(then)
    number = 0
    while True:
        slots = sorted(source.view().own.slot_set)[:3]
        call(source, "FLUSHALL")
        call(target, "FLUSHALL")
        keys = fill(source, slots, 4)
        words = ["reshard", shared[0].endpoint, "--from", source.id, "--to", target.id]
        words += ["--slots", "3", "--pipeline", "2", "--yes"]
        done = run_until(monkeypatch, number, *words, state=tmp_path)
        if not done:
            again = words if then == "again" else ["fix", shared[0].endpoint, "--yes"]
            outcome = run_tool(*again, state=tmp_path)
            assert outcome.code == 0, (number, outcome)
        assert contents(masters) == keys
        assert check(shared[0], "--no-stray-keys").code == 0
        if then == "again":
            assert set(slots) <= target.view().own.slot_set, number
        if done:
            break
        for path in tmp_path.rglob("*.json"):
            path.unlink()
        number += chance.randrange(1, 6)
    assert number > 15


@pytest.mark.long
def test_killed_under_load(
    shared: list[ClusterNode], masters: list[ClusterNode], tmp_path: Path
) -> None:
    source, target = masters[2], masters[0]
    had = len(target.view().own.slot_set)
    words = ["reshard", shared[0].endpoint, "--from", source.id, "--to", target.id]
    words += ["--slots", "1200", "--pipeline", "3", "--yes"]

    def is_stopped_in_move(process: subprocess.Popen[bytes], share: int) -> bool:
        # Pause the tool while querying the nodes. On a busy machine, the move could otherwise
        # finish before the test has seen it in progress.
        process.send_signal(signal.SIGSTOP)
        assert process.poll() is None, "the tool has ended"
        if len(target.view().own.slot_set) >= had + share and source.view().own.migrating:
            return True
        process.send_signal(signal.SIGCONT)
        return False

    with Books(masters, keys=300) as books:
        wait_until(lambda: books.requests > 1500, "traffic", 60)
        for share in (0, 200, 600):
            process = subprocess.Popen(
                [*SENTRIO, "cluster", *words],
                stdout=subprocess.DEVNULL,
                env={**os.environ, "XDG_STATE_HOME": str(tmp_path)},
            )
            try:
                wait_until(partial(is_stopped_in_move, process, share), "the move", 60)
            finally:
                process.kill()
                process.wait()
        outcome = run_tool(*words, state=tmp_path)
        assert outcome.code == 0, outcome
        assert "Continuing the reshard of" in outcome.stdout
    assert len(target.view().own.slot_set) == had + 1200
    books.audit(masters)
    assert check(shared[0]).code == 0


@pytest.mark.long
def test_a_master_fails_over_while_its_slots_move(
    shared: list[ClusterNode], masters: list[ClusterNode], tmp_path: Path
) -> None:
    """The same run continues to move the slots from the promoted replica."""
    source, target = masters[0], masters[1]
    view = shared[0].view()
    replica = next(node for node in shared if view.lines[node.id].master == source.id)
    slots = sorted(source.view().own.slot_set)[:600]
    keys = fill(source, slots, 2)
    words = ["reshard", shared[0].endpoint, "--from", source.id, "--to", target.id]
    words += ["--slots", "600", "--pipeline", "1", "--yes"]
    process = subprocess.Popen(
        [*SENTRIO, "cluster", *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={**os.environ, "XDG_STATE_HOME": str(tmp_path)},
    )
    try:
        wait_until(lambda: bool(source.view().own.migrating), "the move", 60)
        failed_over = run_tool("failover", replica.endpoint, "--yes")
        assert failed_over.code == 0, failed_over
        text, _ = process.communicate(timeout=scale_timeout(90))
    finally:
        process.kill()
        process.wait()
    assert process.returncode == 0, text.decode()
    assert set(slots) <= target.view().own.slot_set
    repaired = run_tool("fix", shared[0].endpoint, "--yes")
    assert repaired.code == 0, repaired
    assert contents([replica, target, masters[2]]) == keys
    assert run_tool("failover", replica.endpoint, "--yes").stdout.count("already") == 1


# Repairs, conflicts, members, imports and passwords.


def other(masters: list[ClusterNode], *besides: ClusterNode) -> ClusterNode:
    return next(node for node in masters if node not in besides)


def test_fix_closes_open_slots_and_finishes_migrations(
    shared: list[ClusterNode], masters: list[ClusterNode]
) -> None:
    a, b = masters[0], masters[1]
    slots = sorted(a.view().own.slot_set)[:4]
    keys = fill(a, slots, 3)
    only_source, only_target, both, foreign = slots
    call(a, "CLUSTER", "SETSLOT", only_source, "MIGRATING", b.id)
    call(b, "CLUSTER", "SETSLOT", only_target, "IMPORTING", a.id)
    call(a, "CLUSTER", "SETSLOT", both, "MIGRATING", b.id)
    call(b, "CLUSTER", "SETSLOT", both, "IMPORTING", a.id)
    call(other(masters, a, b), "CLUSTER", "SETSLOT", foreign, "IMPORTING", a.id)
    found = check(shared[0], "--json")
    assert found.code == 1
    assert set(list_errors(found)) == {"open"}
    refused = run_tool("add-node", "127.0.0.1:1", shared[0].endpoint)
    assert refused.code == 4
    assert "sentrio cluster fix" in refused.stdout
    shown = run_tool("fix", shared[0].endpoint, "--dry-run")
    assert shown.code == 1
    assert "unfinished migration" in shown.stdout
    assert check(shared[0]).code == 1
    outcome = run_tool("fix", shared[0].endpoint, "--yes")
    assert outcome.code == 0, outcome
    assert both in b.view().own.slot_set
    assert {only_source, only_target, foreign} <= a.view().own.slot_set
    assert contents(masters) == keys
    assert "Nothing to fix" in run_tool("fix", shared[0].endpoint).stdout


@pytest.mark.long
def test_fix_collects_stray_keys(shared: list[ClusterNode], masters: list[ClusterNode]) -> None:
    a, b = masters[0], masters[1]
    slot = min(a.view().own.slot_set)
    keys = fill(a, [slot], 4)
    tag = tags_of([slot])[slot]
    strays = {b"{%s}stray%d" % (tag, n): b"stray" for n in range(30)}
    plant(b, a, slot, {**strays, **dict(list(keys.items())[:2])})  # two are equal on both
    assert list_errors(check(shared[0], "--json")) == ["strays"]
    assert check(shared[0], "--no-stray-keys").code == 0
    outcome = run_tool("fix", shared[0].endpoint, "--yes")
    assert outcome.code == 0, outcome
    assert contents(masters) == {**keys, **strays}
    # Keys with different values are only merged by an explicit choice.
    key = next(iter(keys))
    for choice, winner in (("owner", keys[key]), ("stray", b"another")):
        plant(b, a, slot, {key: b"another"})
        refused = run_tool("fix", shared[0].endpoint, "--yes")
        assert refused.code == 1, refused
        assert "different values" in refused.stdout
        assert call(b, "CLUSTER", "COUNTKEYSINSLOT", slot) == 1
        outcome = run_tool("fix", shared[0].endpoint, "--yes", "--conflicts", choice)
        assert outcome.code == 0, outcome
        assert contents(masters) == {**keys, **strays, key: winner}


def test_reshard_does_not_overwrite(shared: list[ClusterNode], masters: list[ClusterNode]) -> None:
    """A key that the target already has is merged only if the values are equal, or by --replace."""
    a, b = masters[0], masters[1]
    slot = min(a.view().own.slot_set)
    keys = fill(a, [slot], 3)
    key = next(iter(keys))
    plant(b, a, slot, {key: b"another"})
    words = ["reshard", shared[0].endpoint, "--to", b.id, "--slots", f"{slot}-{slot}", "--yes"]
    refused = run_tool(*words)
    assert refused.code == 1, refused
    assert "1 keys have different values" in refused.stdout
    outcome = run_tool(*words, "--replace")
    assert outcome.code == 0, outcome
    assert contents(masters) == keys


def test_create_completes_a_partly_formed_cluster(small: list[ClusterNode]) -> None:
    addresses = [node.endpoint for node in small]
    assert run_tool("create", *addresses, "--dry-run").code == 0
    assert run_tool("create", *addresses[:2], "--yes").code == 4
    assert run_tool("create", *addresses, input="n\n").code == 5
    call(small[0], "CLUSTER", "ADDSLOTSRANGE", 0, 5000)
    call(small[0], "CLUSTER", "SET-CONFIG-EPOCH", 1)
    call(small[1], "CLUSTER", "MEET", "127.0.0.1", small[0].port, small[0].view().own.bus_port)
    wait_until(lambda: len(small[1].view().members()) == 2, "the meeting", 30)
    outcome = run_tool("create", *addresses, "--yes")
    assert outcome.code == 0, outcome
    assert "The cluster will be completed" in outcome.stdout
    assert check(small[0]).code == 0
    assert [len(node.view().own.slot_set) for node in small] == [5461, 5462, 5461]


def test_create_refuses_a_node_that_has_slots(small: list[ClusterNode]) -> None:
    addresses = [node.endpoint for node in small]
    call(small[2], "CLUSTER", "ADDSLOTS", 5)
    outcome = run_tool("create", *addresses, "--yes")
    assert outcome.code == 4
    assert "already has slots" in outcome.stdout
    assert all(len(node.view().lines) == 1 for node in small)


def test_members_come_and_go(
    small: list[ClusterNode], shared: list[ClusterNode], masters: list[ClusterNode]
) -> None:
    new, replica = small[0], small[1]
    entry = shared[0].endpoint
    # By host name, which CLUSTER MEET would refuse.
    by_name = entry.replace("127.0.0.1", "localhost")
    added = run_tool("add-node", str(new.port), by_name, "--yes")
    assert added.code == 0, added
    assert run_tool("add-node", new.endpoint, entry, "--json").document["changed"] is False
    added = run_tool("add-node", replica.endpoint, entry, "--master-id", str(new.port), "--yes")
    assert added.code == 0, added
    assert replica.view().own.master == new.id
    moved = run_tool("reshard", entry, "--to", new.id, "--from", "all", "--slots", "7", "--yes")
    assert moved.code == 0, moved
    refused = run_tool("del-node", entry, new.id, "--yes")
    assert refused.code == 4
    assert "7 slots" in refused.stdout
    keys = fill(new, sorted(new.view().own.slot_set), 3)
    gone = run_tool("del-node", entry, new.id[:12], "--drain", "--yes")
    assert gone.code == 0, gone
    assert replica.view().own.master in {node.id for node in masters}
    assert contents(masters) == keys
    replica.kill()
    # A node that is down can be deleted.
    assert run_tool("del-node", entry, str(replica.port), "--yes").code == 0
    assert all(len(node.view().members()) == 6 for node in shared)
    assert len(new.view().lines) == 1
    replica.restart()


@pytest.mark.long
def test_fix_needs_a_flag_if_masters_are_unreachable(small: list[ClusterNode]) -> None:
    addresses = [node.endpoint for node in small]
    assert run_tool("create", *addresses, "--yes").code == 0
    keys = fill(small[0], [0, 1], 2)
    dead = small[2].id
    small[2].kill()
    wait_until(lambda: not any(node.is_up for node in small[:2]), "a cluster that is down")
    found = check(small[0], "--json")
    assert found.code == 1
    assert {finding["kind"] for finding in found.document["findings"]} >= {
        "uncovered",
        "unreachable",
    }
    refused = run_tool("fix", small[0].endpoint, "--yes")
    assert refused.code == 4
    assert "Masters with slots cannot be reached" in refused.stdout
    outcome = run_tool("fix", small[0].endpoint, "--yes", "--fix-with-unreachable-masters")
    assert outcome.code == 0, outcome
    assert contents(small[:2]) == keys
    assert abs(len(small[0].view().own.slot_set) - len(small[1].view().own.slot_set)) <= 2
    assert len(small[0].call("CLUSTER", "SLOTS")) <= 4  # the slots stay in ranges
    assert run_tool("del-node", small[1].endpoint, dead, "--yes").code == 0
    assert check_strictly(small[0]).code == 0
    small[2].restart()


def test_a_password(
    shared: list[ClusterNode], masters: list[ClusterNode], monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = masters[0], masters[1]
    slot = min(a.view().own.slot_set)
    keys = fill(a, [slot], 5)
    with requiring_password(shared, "secret", "masterauth"):
        assert check(shared[0]).code == 3
        assert check(shared[0], "-a", "wrong").code == 3
        asked = run_tool("check", shared[0].endpoint, "--askpass", input="wrong\nsecret\n")
        assert asked.code == 0, asked
        assert asked.stdout.count("WRONGPASS") == 1
        assert run_tool("check", shared[0].endpoint, "--askpass", input="wrong\n").code == 4
        monkeypatch.setenv("REDISCLI_AUTH", "secret")
        words = [
            "reshard",
            shared[0].endpoint,
            "--to",
            b.id,
            "--slots",
            f"{slot},{slot + 1}",
            "--yes",
        ]
        outcome = run_tool(*words)
        assert outcome.code == 0, outcome
        assert run_tool(*words, "--user", "default").code == 0
    assert call(b, "GET", next(iter(keys))) == keys[next(iter(keys))]
    assert ask(a, "GET", next(iter(keys))) != NULL_BULK
