"""How a node shuts down: SHUTDOWN, signals, log lines, and the last replies to other clients."""

from __future__ import annotations

import os
import re
import signal
import socket

import pytest

from sentrio.node.system.bug_log import BUG_LOG_VARIABLE
from sentrio.testing import ServerProcess, scale_timeout, wait_until
from sentrio.testing.process import STOP_TIMEOUT
from tests.conftest import StartServer
from tests.support.clients.wire import OK, Client, Closed, Error, info
from tests.support.deployments.replicas import stopped

# A fork inherits its signal handlers, and exits without shutting the interpreter down.
unforked = pytest.mark.usefixtures("without_forks")

LAST_LINE = "Sentrio is now ready to exit, bye bye..."


def wait_for_end(server: ServerProcess) -> int:
    """Wait until the process exits, and return its exit code."""
    return server.wait_for_exit(STOP_TIMEOUT)


def await_line(server: ServerProcess, text: str) -> None:
    """Wait until the log contains a text."""
    wait_until(lambda: text in server.log, f"the line {text!r}", STOP_TIMEOUT)


def is_connectable(server: ServerProcess) -> bool:
    """Return whether connections to the server's address are accepted."""
    try:
        socket.create_connection(server.address, 1).close()
    except OSError:
        return False
    return True


@unforked
def test_restart(start_node: StartServer) -> None:
    """The data survive DEBUG RESTART, but not a crash. The process remains the same."""
    server = start_node("--enable-debug-command", "yes", "--save", "3600 1", "--appendonly", "no")
    pid = server.pid
    for word in ("RESTART", "CRASH-AND-RECOVER"):
        with Client(server) as client:
            client("INCR", "number")
            with pytest.raises(Closed):
                client("DEBUG", word)
        server.wait_until_ready()
        with Client(server) as client:
            assert client("GET", "number") == b"1"
            assert info(client, "server")["process_id"] == str(pid)


@unforked
@pytest.mark.long_except("options0")
@pytest.mark.parametrize("options", [[], ["NOSAVE"], ["NOW", "FORCE"], ["save", "force"]])
def test_shutdown(start_node: StartServer, options: list[str]) -> None:
    server = start_node()
    with Client(server) as client:
        client.send("SHUTDOWN", *options)
        assert client.read_rest() == b""
    assert wait_for_end(server) == 0
    log = server.log
    assert " * User requested shutdown..." in log
    assert log.rstrip().endswith(LAST_LINE)
    assert not is_connectable(server)


def lock(server: ServerProcess, locked: bool) -> None:
    """Create a folder at the snapshot's path, so that saving fails, or remove it."""
    path = server.folder / "dump.rdb"
    if locked:
        path.mkdir()
    else:
        path.rmdir()


def test_failed_save_aborts_shutdown_unless_forced(start_node: StartServer) -> None:
    server = start_node()
    lock(server, True)
    with Client(server) as client:
        assert client("SHUTDOWN", "SAVE") == Error(b"ERR Errors trying to SHUTDOWN. Check logs.")
        assert client("SET", "key", "value") == OK
        log = server.log
        assert " # Error trying to save the DB, can't exit." in log
        assert " # Errors trying to shut down the server." in log
        client.send("SHUTDOWN", "SAVE", "FORCE")
        assert client.read_rest() == b""
    assert wait_for_end(server) == 0
    assert "Error trying to save the DB. Exit anyway." in server.log
    assert [path.name for path in server.folder.iterdir() if "rdb" in path.name] == ["dump.rdb"]


def test_requests_after_shutdown_are_not_executed(start_node: StartServer) -> None:
    server = start_node()
    with Client(server) as client:
        client.send_raw(b"SET key value\r\nSHUTDOWN NOSAVE\r\nSET key other\r\nGET key\r\n")
        assert client.read() == OK
        with pytest.raises(Closed):
            client.read()
    assert wait_for_end(server) == 0


def test_shutdown_is_not_for_transactions(start_node: StartServer) -> None:
    server = start_node()
    with Client(server) as client:
        assert client("MULTI") == OK
        assert client("SHUTDOWN", "NOW") == Error(b"ERR Command not allowed inside a transaction")
        assert isinstance(client("EXEC"), Error)


def test_shutdown_flushes_pending_output_to_other_clients(start_node: StartServer) -> None:
    server = start_node()
    with Client(server) as reader, Client(server) as client:
        assert reader("SET", "big", "x" * 1000) == OK
        assert reader("SUBSCRIBE", "news") != OK
        client.send_raw(b"PUBLISH news last\r\nSHUTDOWN NOSAVE\r\n")
        assert client.read() == 1
        assert reader.read() == [b"message", b"news", b"last"]
        assert reader.read_rest() == b""
    assert wait_for_end(server) == 0


@unforked
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signals(start_node: StartServer, number: signal.Signals) -> None:
    server = start_node()
    with Client(server) as client:
        assert client("PING") is not None
        server.send_signal(number)
        assert client.read_rest() == b""
    assert wait_for_end(server) == 0
    # Without the process ID, the date and the level.
    lines = [line.split(" ", 6)[-1] for line in server.log.splitlines()]
    received = next(i for i, line in enumerate(lines) if "scheduling shutdown" in line)
    assert lines[received] == f"Received {number.name} scheduling shutdown..."
    assert lines[received + 1] == "User requested shutdown..."
    assert lines[-1] == LAST_LINE


@pytest.mark.long
def test_a_signal_while_the_first_log_is_written(start_node: StartServer) -> None:
    """Redis ignores it, and a replica that has just been synchronized would have to be killed."""
    server = start_node("--rdb-key-save-delay", str(round(scale_timeout(2_000_000))))
    with Client(server) as client:
        assert client("SET", "key", "value") == OK
        assert client("CONFIG", "SET", "appendonly", "yes") == OK
        assert info(client, "persistence")["aof_pending_rewrite"] == "1"
        server.send_signal(signal.SIGTERM)
        assert client.read_rest() == b""
    assert wait_for_end(server) == 0
    assert "Writing initial AOF, can't exit." in server.log
    server.directives += ["--appendonly", "yes"]
    server.restart()
    with Client(server) as client:
        assert client("GET", "key") == b"value"


@unforked
@pytest.mark.parametrize("first", [signal.SIGTERM, signal.SIGINT])
def test_second_signal_exits_immediately(start_node: StartServer, first: signal.Signals) -> None:
    server = start_node("--enable-debug-command", "yes", "--save", "3600 1", "--appendonly", "no")
    with Client(server) as client:
        assert client("SET", "key", "value") == OK
        # Keep the server busy for a long time.
        client.send_raw(b"DEBUG LOG goodnight\r\nDEBUG SLEEP 1000\r\n")
        await_line(server, "goodnight")
        server.send_signal(first)
        await_line(server, "scheduling shutdown")
        server.send_signal(signal.SIGINT)
        assert wait_for_end(server) == 1
    assert "# You insist... exiting now." in server.log
    assert LAST_LINE not in server.log
    assert not (server.folder / "dump.rdb").exists()


def test_second_signal_leaves_no_partial_snapshot(start_node: StartServer) -> None:
    server = start_node(
        "--save", "3600 1", "--appendonly", "no", "--rdb-key-save-delay", "1000000000"
    )
    with Client(server) as client:
        assert client("MSET", "a", "1", "b", "2") == OK
        server.send_signal(signal.SIGINT)
        while not list(server.folder.glob("temp-*.rdb")):
            assert server.is_running
        server.send_signal(signal.SIGINT)
        assert wait_for_end(server) == 1
    assert not list(server.folder.glob("*.rdb"))


@unforked
def test_sighup_is_ignored(start_node: StartServer) -> None:
    server = start_node()
    server.send_signal(signal.SIGHUP)
    with Client(server) as client:
        assert client("SET", "key", "value") == OK


def test_failed_shutdown_on_a_signal_keeps_the_server_running(start_node: StartServer) -> None:
    server = start_node("--shutdown-on-sigint", "save")
    lock(server, True)
    server.send_signal(signal.SIGINT)
    with Client(server) as client:
        while "check the logs for more information" not in server.log:
            assert client("PING") is not None
        assert client("CONFIG", "SET", "shutdown-on-sigint", "default") == OK
    # The failed shutdown does not count, so this signal does not force the process to exit.
    server.send_signal(signal.SIGINT)
    assert wait_for_end(server) == 0


@pytest.fixture
def without_bug_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let servers report fatal signals in their own logs, as they do outside the tests."""
    monkeypatch.setenv(BUG_LOG_VARIABLE, "")


@unforked
@pytest.mark.long_except("ASSERT-6")
@pytest.mark.usefixtures("without_bug_log")
@pytest.mark.parametrize(
    ("name", "number"),
    [
        ("SEGFAULT", signal.SIGSEGV),
        ("PANIC", signal.SIGABRT),
        ("OOM", signal.SIGABRT),
        ("ASSERT", signal.SIGABRT),
    ],
)
def test_debug_crash_commands_crash_with_a_report(
    start_node: StartServer, name: str, number: signal.Signals
) -> None:
    server = start_node("--enable-debug-command", "yes")
    with Client(server) as client:
        client.send("DEBUG", name)
        assert client.read_rest() == b""
    assert wait_for_end(server) == -number
    assert f"DEBUG {name} called" in server.log
    # The crash report names the place in the program.
    assert re.search(r'Fatal Python error: .*\n(.*\n)+ +File ".*programs.py", line', server.log)


@unforked
@pytest.mark.usefixtures("without_bug_log")
def test_the_report_of_a_crash_goes_to_the_log_file_unless_it_is_switched_off(
    start_node: StartServer,
) -> None:
    allowed = ("--enable-debug-command", "yes", "--logfile", "log.txt")
    for words, switched in ((), True), (("--crash-log-enabled", "no"), False):
        server = start_node(*allowed, *words)
        path = server.folder / "log.txt"
        with Client(server) as client:
            client.send("DEBUG", "SEGFAULT")
            assert client.read_rest() == b""
        assert wait_for_end(server) == -signal.SIGSEGV
        assert ("Fatal Python error: Segmentation fault" in path.read_text()) == switched
        assert "Fatal" not in server.log


def test_debug_is_refused_unless_it_is_allowed(start_node: StartServer) -> None:
    with Client(start_node()) as client:
        refusal = client("DEBUG", "SLEEP", "0")
        assert isinstance(refusal, Error)
        assert refusal.text.startswith(
            b'ERR DEBUG command not allowed. If the enable-debug-command option is set to "local"'
        )
    with Client(start_node("--enable-debug-command", "local")) as client:
        assert client("DEBUG", "SLEEP", "0") == OK


# --- replicas ------------------------------------------------------------------------------------

REPLICATING = ("--repl-diskless-sync-delay", "0", "--save", "3600", "1", "--appendonly", "no")


def follow(replica: Client, master: ServerProcess, upper: Client) -> None:
    """Make a server a replica, and wait until the master reports it as online."""
    replica("REPLICAOF", "127.0.0.1", master.port)
    wait_until(lambda: "state=online" in info(upper, "replication").get("slave0", ""))


@pytest.mark.long_except("SIGTERM")
@pytest.mark.parametrize("how", ["SHUTDOWN", "SIGTERM"])
def test_shutdown_waits_for_replicas_to_catch_up(
    start_node: StartServer, start_oracle: StartServer, how: str
) -> None:
    """When the master has restarted, a partial resync is enough."""
    master, replica = start_node(*REPLICATING), start_oracle(*REPLICATING)
    with Client(master) as upper, Client(master) as other, Client(replica) as lower:
        follow(lower, master, upper)
        with stopped(replica):
            assert upper("SET", "key", "value") == OK
            if how == "SHUTDOWN":
                upper.send("SHUTDOWN")
            else:
                os.kill(master.pid, signal.SIGTERM)
            wait_until(lambda: "Waiting for replicas before shutting down." in master.log)
            assert 0 < int(info(other, "server")["shutdown_in_milliseconds"]) <= 10_000
            assert other("GET", "key") == b"value"
            other.send("SET", "key", "late")
            assert not other.has_input(0.1)
        assert wait_for_end(master) == 0
        assert "1 of 1 replicas are in sync when shutting down." in master.log
        assert lower("GET", "key") == b"value"
        master.start()
        with Client(master) as again:
            wait_until(lambda: info(again, "stats")["sync_partial_ok"] == "1")
            assert info(again, "stats")["sync_full"] == "0"
            assert again("GET", "key") == b"value"


@pytest.mark.long
def test_shutdown_waits_for_a_lagging_replica_until_timeout_or_abort(
    start_node: StartServer, start_oracle: StartServer
) -> None:
    """The shutdown waits for them until `shutdown-timeout`, or until SHUTDOWN ABORT."""
    master, replica = start_node(*REPLICATING), start_oracle(*REPLICATING)
    with (
        Client(master) as upper,
        Client(master) as other,
        Client(master) as writer,
        Client(replica) as lower,
    ):
        follow(lower, master, upper)
        with stopped(replica):
            assert upper("SET", "key", "value") == OK
            upper.send("SHUTDOWN")
            wait_until(lambda: info(other, "clients")["blocked_clients"] == "1")
            writer.send("SET", "key", "other")
            assert other("SHUTDOWN", "ABORT") == OK
            assert upper.read() == Error(b"ERR Errors trying to SHUTDOWN. Check logs.")
            assert writer.read() == OK
            assert "Shutdown manually aborted." in master.log
            assert other("SHUTDOWN", "ABORT") == Error(b"ERR No shutdown in progress.")
            lock(master, True)
            assert other("CONFIG", "SET", "shutdown-timeout", 1) == OK
            upper.send("SHUTDOWN")
            assert upper.read() == Error(b"ERR Errors trying to SHUTDOWN. Check logs.")
            assert writer("SET", "key", "again") == OK
            lock(master, False)
            upper.send("SHUTDOWN")
            assert wait_for_end(master) == 0
            assert ", state=online." in master.log
            assert "0 of 1 replicas are in sync when shutting down." in master.log
