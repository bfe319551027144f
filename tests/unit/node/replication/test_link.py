"""The link to a master that is played by the test, in virtual time.

The master's history consists of INCRs, alone and in transactions. So the value of the key shows how
much of the history the data include.
"""

from __future__ import annotations

import contextlib
import random
from pathlib import Path

import pytest
import trio
import trio.testing

from sentrio.node.engine.guards import STAGE_DISK
from sentrio.node.persistence.snapshots import Snapshots
from sentrio.node.protocol.resp import encode_request
from sentrio.testing import scale_timeout
from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import OK, Error
from tests.support.engine.inprocess import LocalClient, LocalServer
from tests.support.engine.virtual_time import until
from tests.unit.node.replication.scripted_master import (
    ID,
    OTHER_ID,
    Conversation,
    Network,
    come_back,
    list_files,
    read_file,
    running,
    send_all_data,
    snapshot,
    synchronize,
)

MARK = b"m" * 40
IGNORING = ("--propagation-error-behavior", "ignore")
TALLY = str(ROOT / "examples/modules/tally.py")
INCR = encode_request([b"INCR", b"counter"])
UNIT = (
    encode_request([b"MULTI"]) + INCR + encode_request([b"SELECT", b"0"]) + INCR
) + encode_request([b"EXEC"])


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def network() -> Network:
    return Network()


async def test_a_full_synchronization_and_the_stream(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(network, "--save", "60", "1") as replica:
        master = await network.accept()
        assert await master.introduce() == [b"PSYNC", b"?", b"-1"]
        data = snapshot(5)
        await master.say(b"+FULLRESYNC %b 1000\r\n" % ID)
        await master.say(b"\n\n$%d\r\n" % len(data))
        await master.say(data[:50])
        await until(lambda: replica.link.state == "sync")
        await master.say(data[50:] + INCR)
        assert await master.read() == [b"REPLCONF", b"ACK", b"%d" % (1000 + len(INCR))]
        assert replica.link.state == "connected"
        assert replica.counter == 6
        assert replica.replication.history.id == ID
        assert read_file("dump.rdb") == data
        assert list_files() == ["dump.rdb", "log", "replication-6379.json"]


async def test_offset_is_acknowledged_every_second_and_on_getack(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(network) as replica:
        master = await network.accept()
        await synchronize(master, 0, 0)
        for _ in range(2):  # when the data are loaded, and with the next periodic work
            await master.read()
        began = trio.current_time()
        for _ in range(5):
            await master.read()
        assert 4.8 <= trio.current_time() - began <= 5.2
        began = trio.current_time()
        getack = encode_request([b"REPLCONF", b"GETACK", b"*"])
        await master.say(INCR + getack)
        position = len(INCR + getack)
        assert await master.read() == [b"REPLCONF", b"ACK", b"%d" % position]
        assert trio.current_time() - began < 0.5
        assert replica.offset == position


@pytest.mark.parametrize("cut", range(0, len(UNIT) + 1, 3))
async def test_offset_advances_only_after_a_complete_transaction(
    network: Network, autojump_clock: trio.testing.MockClock, cut: int
) -> None:
    async with running(network) as replica:
        master = await network.accept()
        await synchronize(master, 0, 100)
        await master.read()
        wire = INCR + UNIT[:cut]
        await master.say(wire)
        await until(lambda: replica.link.fields()[5][1] == 100 + len(wire))
        whole = len(INCR) if cut < len(UNIT) else len(INCR + UNIT)
        assert replica.offset == 100 + whole
        assert replica.counter == (1 if cut < len(UNIT) else 3)
        await master.close()
        master = await network.accept()
        assert await master.introduce() == [b"PSYNC", ID, b"%d" % (101 + whole)]
        await master.say(b"+CONTINUE\r\n" + (INCR + UNIT)[whole:] + INCR)
        await until(lambda: replica.counter == 4)
        assert replica.offset == 100 + len(INCR + UNIT + INCR)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
async def test_the_data_are_a_prefix_of_the_history(
    network: Network, autojump_clock: trio.testing.MockClock, seed: int
) -> None:
    """Whatever breaks, the offset shows how much of the history the data include."""
    draw = random.Random(seed)
    history = b""
    values = {0: 0}  # by offset
    value = 0
    for _ in range(400):
        unit = draw.random() < 0.4
        history += UNIT if unit else INCR
        value += 2 if unit else 1
        values[len(history)] = value

    async def serve(master: Conversation) -> None:
        argv = await master.introduce()
        position = int(argv[2]) - 1
        fetch = argv[1] != ID
        if fetch or draw.random() < 0.2:
            position = draw.choice([at for at in values if at >= max(position, 0)])
            data = snapshot(values[position])
            await master.say(b"+FULLRESYNC %b %d\r\n" % (ID, position))
            head = b"$%d\r\n%b" % (len(data), data)
            tail = b"$EOF:%b\r\n%b%b" % (MARK, data, MARK)
            await send_some(master, draw.choice([head, tail]), 0.2)
        else:
            assert position in values
            await master.say(b"+CONTINUE\r\n")
        while position < len(history):
            chunk = history[position : position + draw.randrange(1, 200)]
            position += len(chunk)
            await send_some(master, chunk, 0.05)

    async def send_some(master: Conversation, data: bytes, risk: float) -> None:
        """Send the data, or send a part of them and raise EOFError to break the connection."""
        if draw.random() < risk:
            await master.say(data[: draw.randrange(len(data) + 1)])
            raise EOFError
        await master.say(data)
        if draw.random() < 0.1:
            await trio.sleep(draw.random() * 3)

    how = draw.choice(["disabled", "on-empty-db", "swapdb"])
    async with running(network, "--repl-diskless-load", how) as replica:
        done = False
        while not done:
            master = await network.accept()
            try:
                await serve(master)
                await until(lambda: replica.offset == len(history))
                done = True
            except EOFError:
                if draw.random() < 0.5:
                    await trio.testing.wait_all_tasks_blocked()
            except trio.BrokenResourceError:
                pass
            await master.close()
            if replica.link.data.resumable:
                assert replica.counter == values[replica.offset]
        assert replica.counter == value


async def test_silent_master_times_out(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(network, "--repl-timeout", "5") as replica:
        began = trio.current_time()
        await network.accept()
        master = await network.accept()
        assert 5 <= trio.current_time() - began < 7
        assert "Timeout connecting to the MASTER..." in replica.log
        await master.introduce()
        await master.say(b"+FULLRESYNC %b 0\r\n$1000\r\n" % ID)
        for _ in range(4):
            await trio.sleep(4)
            await master.say(b"R")
        began = trio.current_time()
        master = await network.accept()
        assert 4.9 <= trio.current_time() - began < 7
        assert "Timeout receiving bulk data from MASTER..." in replica.log
        await synchronize(master, 1, 0)
        await until(lambda: replica.link.connected)
        for _ in range(4):
            await trio.sleep(4)
            await master.say(encode_request([b"PING"]))
        began = trio.current_time()
        # The replica reconnects at once, and continues at its offset.
        master = await network.accept()
        assert 4.9 <= trio.current_time() - began < 5.5
        assert "MASTER timeout: no data nor PING received..." in replica.log
        position = 4 * len(encode_request([b"PING"]))
        assert (await master.introduce())[2] == b"%d" % (position + 1)


@pytest.mark.parametrize("how", ["on-empty-db", "swapdb"])
async def test_a_master_that_falls_silent_while_its_data_are_loaded(
    network: Network, autojump_clock: trio.testing.MockClock, how: str
) -> None:
    """Waiting for the rest of a snapshot does not count as loading."""
    async with running(network, "--repl-timeout", "5", "--repl-diskless-load", how) as replica:
        master = await network.accept()
        await master.introduce()
        data = snapshot(1, other=b"x" * 1000)
        await master.say(b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (ID, len(data), data[:-20]))
        await until(lambda: replica.link.state == "sync")
        began = trio.current_time()
        with trio.fail_after(scale_timeout(20)):
            await network.accept()
        assert 4.9 <= trio.current_time() - began < 7
        assert "Timeout receiving bulk data from MASTER..." in replica.log


async def test_reconnects_back_off_to_one_per_second(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    network.refusing = True
    async with running(network) as replica:
        for seconds, least, most in ((0.85, 3, 4), (9, 7, 9), (10, 8, 10)):
            before = network.attempts
            await trio.sleep(seconds)
            assert least <= network.attempts - before <= most
        assert "Error condition on socket for SYNC: Connection refused" in replica.log
        assert replica.link.state == "connect"
        network.refusing = False
        await network.accept()
        await until(lambda: replica.link.state == "handshake")


@pytest.mark.parametrize("how", ["disabled", "on-empty-db", "swapdb"])
async def test_a_snapshot_that_is_broken(
    network: Network, autojump_clock: trio.testing.MockClock, how: str
) -> None:
    async with running(network, "--repl-diskless-load", how) as replica:
        master = await network.accept()
        await synchronize(master, 7, 0, other=b"x" * 1000)
        await until(lambda: replica.link.connected)
        await master.close()
        master = await network.accept()
        data = bytearray(snapshot(8, other=b"y" * 1000))
        # While it receives the snapshot, the replica keeps the old data and their replication ID.
        assert (await master.introduce())[1] == ID
        await master.say(
            b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (OTHER_ID, len(data), bytes(data[:-30]))
        )
        await until(lambda: replica.log.count("sync: receiving") == 2)
        assert replica.link.data.resumable
        await master.close()
        master = await network.accept()
        assert await master.introduce() == [b"PSYNC", ID, b"1"]
        assert "Reconnecting to MASTER master:1 after failure" in replica.log
        data[-20] ^= 1
        await master.say(b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (OTHER_ID, len(data), bytes(data)))
        await until(lambda: "Failed trying to load the MASTER" in replica.log)
        assert not replica.server.loading
        if how == "swapdb":
            assert "Discarding temporary DB in background" in replica.log
            assert replica.engine.keyspace.trash.memory > 0
        # Only swapdb keeps the old data while loading. on-empty-db has no effect: there are data.
        assert replica.counter == (7 if how == "swapdb" else 0)
        assert replica.client("DBSIZE") == (2 if how == "swapdb" else 0)
        master = await network.accept()
        old = [b"PSYNC", ID, b"1"] if how == "swapdb" else [b"PSYNC", b"?", b"-1"]
        assert await master.introduce() == old
        await master.say(b"+FULLRESYNC %b 50\r\n" % OTHER_ID)
        good = snapshot(9)
        await master.say(b"$%d\r\n%b" % (len(good), good))
        await until(lambda: replica.link.connected)
        assert replica.counter == 9
        assert replica.replication.history.id == OTHER_ID
        assert replica.offset == 50


@pytest.mark.parametrize("same", [True, False])
async def test_swapdb_load_serves_old_data_only_of_the_same_history(
    network: Network, autojump_clock: trio.testing.MockClock, same: bool
) -> None:
    """The old data are served if they are an earlier state of the same history."""
    async with running(network, "--repl-diskless-load", "swapdb") as replica:
        master = await come_back(network, replica, 7, 0)
        data = snapshot(8)
        history = ID if same else OTHER_ID
        await master.say(b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (history, len(data), data[:30]))
        await until(lambda: replica.server.loading)
        reply = replica.client("GET", "counter")
        if same:
            assert reply == b"7"
            assert replica.server.async_loading
        else:
            assert isinstance(reply, Error)
            assert reply.text.startswith(b"LOADING")
        assert isinstance(replica.client("REPLICAOF", "NO", "ONE"), Error)
        await master.say(data[30:])
        await until(lambda: replica.link.connected)
        assert replica.counter == 8
        assert not replica.server.loading


@pytest.mark.parametrize("lazily", [True, False])
async def test_the_old_data_are_freed_lazily_or_at_once(
    network: Network, autojump_clock: trio.testing.MockClock, lazily: bool
) -> None:
    words = ("--replica-lazy-flush", "yes" if lazily else "no")
    async with running(network, *words) as replica:
        for serial in range(100):
            replica.engine.keyspace.databases[1].put(b"key:%d" % serial, b"old")
        await synchronize(await network.accept(), 7, 0)
        await until(lambda: replica.link.connected)
        memory = replica.client("INFO", "memory")
        assert isinstance(memory, bytes)
        assert (b"lazyfree_pending_objects:0\r\n" not in memory) == lazily
        assert (
            replica.client("INFO", "keyspace")
            == b"# Keyspace\r\ndb0:keys=1,expires=0,avg_ttl=0\r\n"
        )


async def test_a_shorter_history_of_a_redis_master_is_refused(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    """Under sentinels, and even after that history has outgrown the replica's."""
    async with running(network) as replica:
        LocalClient(replica.engine)("SUBSCRIBE", "__sentinel__:hello")
        master = await network.accept()
        await synchronize(master, 5, 1000)
        await until(lambda: replica.link.connected)
        await master.close()
        for offset in (0, 2000):
            master = await network.accept()
            while (argv := await master.read())[0] != b"PSYNC":
                await master.say(b"-ERR unknown\r\n" if b"history" in argv else b"+OK\r\n")
            await master.say(b"+FULLRESYNC %b %d\r\n" % (OTHER_ID, offset))
            with pytest.raises(EOFError):
                await master.read()
            assert replica.link.safeguard.is_refusing
        assert replica.counter == 5


@pytest.mark.parametrize(
    ("info", "is_refused"),
    [
        (b"aof_enabled:1\r\n\r\n# Keyspace\r\ndb0:keys=1,expires=0\r\n", False),
        (b"aof_enabled:1\r\n\r\n# Keyspace\r\n", True),
        (b"aof_enabled:0\r\n\r\n# Keyspace\r\ndb0:keys=1,expires=0\r\n", True),
        (b"", True),
    ],
    ids=["loaded its log", "lost its log", "older snapshot", "INFO is forbidden"],
)
async def test_without_sentinels_a_restarted_redis_master_is_judged_by_its_info(
    network: Network, autojump_clock: trio.testing.MockClock, info: bytes, is_refused: bool
) -> None:
    async with running(network) as replica:
        master = await network.accept()
        await synchronize(master, 5, 1000)
        await until(lambda: replica.link.connected)
        await master.close()
        master = await network.accept()
        while (argv := await master.read())[0] != b"PSYNC":
            if argv == [b"INFO"]:
                await master.say(b"$%d\r\n%b\r\n" % (len(info), info) if info else b"-NOPERM\r\n")
            else:
                await master.say(b"-ERR unknown\r\n" if b"history" in argv else b"+OK\r\n")
        data = snapshot(6)
        await master.say(b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (OTHER_ID, len(data), data))
        await until(lambda: replica.link.safeguard.is_refusing or replica.link.connected)
        assert replica.counter == (5 if is_refused else 6)


async def test_partial_resync_adopts_a_new_replication_id(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(network) as replica:
        master = await come_back(network, replica, 0, 10)
        await master.say(b"+CONTINUE %b\r\n%b" % (OTHER_ID, INCR))
        await until(lambda: replica.counter == 1)
        history = replica.replication.history
        assert (history.id, history.second.id, history.second.offset) == (OTHER_ID, ID, 10)
        assert f"Master replication ID changed to {OTHER_ID.decode()}" in replica.log


async def test_promotion_aborts_a_snapshot_transfer(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(network) as replica:
        master = await network.accept()
        await master.introduce()
        await master.say(b"+FULLRESYNC %b 0\r\n$1000\r\nREDIS" % ID)
        await until(lambda: replica.link.state == "sync")
        replica.client("REPLICAOF", "NO", "ONE")
        assert replica.client("SET", "key", "value") is not None
        with pytest.raises((EOFError, trio.BrokenResourceError)):
            await master.read()
        assert list_files() == ["log"]
        assert replica.link.state == "none"
        assert replica.client("GET", "key") == b"value"


@pytest.mark.parametrize("answer", ["continue", "whole", "last chunk"])
async def test_promotion_when_the_master_has_just_answered(
    network: Network, autojump_clock: trio.testing.MockClock, answer: str
) -> None:
    """The link's task has been scheduled, but has not run yet."""
    async with running(network) as replica:
        master = await come_back(network, replica, 7, 10)
        data = snapshot(8)
        said = b"+CONTINUE %b\r\n%b" % (OTHER_ID, INCR)
        if answer != "continue":
            said = b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (OTHER_ID, len(data), data)
        if answer == "last chunk":
            await master.say(said[:-1])
            await until(lambda: replica.link.state == "sync")
            said = said[-1:]
        await trio.testing.wait_all_tasks_blocked()
        network.incoming[-1].put_data(said)
        replica.client("REPLICAOF", "NO", "ONE")
        history = replica.replication.history
        own = history.id
        with pytest.raises((EOFError, trio.BrokenResourceError)):
            await master.read()
        assert replica.link.state == "none"
        assert replica.link.stream.session is None
        assert (history.id, history.second.id) == (own, ID)
        assert own != OTHER_ID
        assert replica.counter == 7
        assert replica.client("INCR", "counter") == 8


async def test_switching_masters_just_as_the_connection_opens(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    network.reachable = trio.Event()
    async with running(network) as replica:
        await until(lambda: replica.link.state == "connecting")
        network.reachable.set()
        replica.client("REPLICAOF", "another", 1)
        with trio.fail_after(scale_timeout(10)):
            while True:
                master = await network.accept()
                with contextlib.suppress(EOFError, trio.BrokenResourceError):
                    await synchronize(master, 7, 10)
                    break
        await until(lambda: replica.link.connected)
        assert replica.counter == 7


@pytest.mark.parametrize("ignored", [False, True])
async def test_a_disk_that_fails(
    network: Network, autojump_clock: trio.testing.MockClock, ignored: bool
) -> None:
    """A replica whose disk fails exits at its master's next write, unless told to go on."""
    words = ("--replica-ignore-disk-write-errors", "yes") if ignored else ()
    async with running(network, *words) as replica:
        ended: list[int] = []
        replica.replication._aof.end = ended.append
        master = await network.accept()
        await synchronize(master, 1, 0)
        await until(lambda: replica.link.connected)
        replica.engine.guards.add(STAGE_DISK, lambda session, command, argv: None)
        ping = encode_request([b"PING"])
        await master.say(ping)
        await until(lambda: replica.offset == len(ping))
        assert "to disk" not in replica.log.partition("Finished with success")[2]
        await master.say(INCR + INCR)
        await until(lambda: replica.counter == 3)
        assert ended == ([] if ignored else [1, 1])
        refusal = "Replica was unable to write command to disk."
        assert (refusal in replica.log) is not ignored
        log_line = "Replica is applying a command even though it is unable to write to disk."
        assert replica.log.count(log_line) == 1


@pytest.mark.parametrize(
    ("how", "ends"),
    [
        ("", False),
        ("--propagation-error-behavior panic", True),
        ("--propagation-error-behavior panic-on-replicas", True),
        ("--propagation-error-behavior panic --replica-read-only no", False),
    ],
)
async def test_failed_command_follows_propagation_error_behavior(
    network: Network, autojump_clock: trio.testing.MockClock, how: str, ends: bool
) -> None:
    async with running(network, *how.split()) as replica:
        ended: list[int] = []
        replica.replication._aof.end = ended.append
        master = await network.accept()
        await synchronize(master, 1, 0)
        await until(lambda: replica.link.connected)
        await master.say(encode_request([b"LPUSH", b"counter", b"x"]))
        await until(lambda: "== CRITICAL == This replica is sending an error" in replica.log)
        assert ended == ([1] if ends else [])
        text = "This replica panicked sending an error to its master after processing the command"
        assert (f"{text} 'lpush'" in replica.log) is ends


async def test_no_sentinel_promotes_a_replica_whose_data_differ(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    """Its priority is 0 from a failed command until the next full resync."""

    def tell() -> tuple[object, object]:
        fields = dict(replica.link.fields())
        return fields["slave_failed_commands"], fields["slave_priority"]

    async with running(network, "--replica-priority", "7", *IGNORING) as replica:
        master = await network.accept()
        await synchronize(master, 1, 0)
        await until(lambda: replica.link.connected)
        assert tell() == (0, 7)
        await master.say(encode_request([b"NEWCOMMAND", b"counter", b"x"]))
        await until(lambda: tell() == (1, 0))
        assert b"repl-failed-commands" in replica.replication._snapshot_aux_fields()
        await master.close()
        master = await network.accept()
        await master.introduce()
        await master.say(b"+CONTINUE\r\n")
        await until(lambda: replica.link.connected)
        assert tell() == (1, 0)
        await master.close()
        master = await network.accept()
        await synchronize(master, 1, 0)
        await until(lambda: replica.link.connected)
        assert tell() == (0, 7)


async def test_no_sentinel_promotes_a_replica_that_a_resync_has_emptied(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(network) as replica:
        master = await network.accept()
        await synchronize(master, 1, 0)
        await until(lambda: replica.link.connected)
        await master.close()
        master = await network.accept()
        await master.introduce()
        data = snapshot(2)[:-1]
        await master.say(b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (OTHER_ID, len(data), data))
        await network.accept()
        assert dict(replica.link.fields())["slave_priority"] == 0
        assert replica.replication.history.lacks_data


FAILING = encode_request([b"NEWCOMMAND", b"counter", b"x"])


@pytest.mark.long
@pytest.mark.parametrize("before", [UNIT, b"", INCR])
async def test_a_failed_command_leads_to_a_full_resync(
    network: Network, autojump_clock: trio.testing.MockClock, before: bytes
) -> None:
    """Nothing after it is executed. The pauses become longer, until commands fail rarely."""
    timeout = ("--repl-timeout", "10000")
    async with running(network, *timeout) as replica:
        master = await network.accept()
        await master.introduce()
        pauses: list[float] = []
        for calm in [0] * 11 + [4000, 0]:
            await send_all_data(master, 1, 1000)
            await until(lambda: replica.link.connected)
            assert replica.replication.history.failures == 0
            await trio.sleep(calm)
            began = trio.current_time()
            await master.say(before + FAILING + INCR)
            await until(lambda: not replica.link.connected)
            assert replica.replication.history.failures == 1
            assert replica.counter == 1 + before.count(b"INCR")
            assert replica.offset == 1000 + len(before + FAILING)
            master = await network.accept()
            pauses.append(trio.current_time() - began)
            assert (await master.introduce())[1:] == [b"?", b"-1"]
        expected = [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300, 1, 2]
        assert [int(pause) for pause in pauses] == expected


async def test_a_failed_part_of_a_transaction_leads_to_a_full_resync(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(network) as replica:
        master = await network.accept()
        await synchronize(master, 1, 1000)
        await until(lambda: replica.link.connected)
        push = encode_request([b"LPUSH", b"counter", b"x"])
        unit = UNIT.replace(INCR, push, 1)
        await master.say(unit + INCR)
        await until(lambda: not replica.link.connected)
        assert (replica.offset, replica.counter) == (1000 + len(unit), 2)


@pytest.mark.parametrize("options", [(), IGNORING, ("--replica-read-only", "no")])
@pytest.mark.parametrize("is_in_transaction", [False, True])
async def test_a_replica_stops_before_a_database_that_it_lacks(
    network: Network, autojump_clock: trio.testing.MockClock, options, is_in_transaction
) -> None:
    async with running(network, *options) as replica:
        master = await network.accept()
        await synchronize(master, 1, 1000)
        await until(lambda: replica.link.connected)
        elsewhere = encode_request([b"SELECT", b"20"]) + encode_request([b"FLUSHDB"])
        if is_in_transaction:
            elsewhere = encode_request([b"MULTI"]) + INCR + elsewhere + encode_request([b"EXEC"])
        await master.say(INCR + elsewhere + INCR)
        await until(lambda: not replica.link.connected)
        assert (replica.offset, replica.counter) == (1000 + len(INCR), 2)
        assert "Raise `databases`" in replica.log


@pytest.mark.parametrize("how", ["disabled", "swapdb"])
@pytest.mark.parametrize(
    ("requests", "aux", "advice"),
    [
        (["SELECT 20", "SET a 1"], {}, "Raise `databases`"),
        (["SET a 1"], {b"repl-stream-db": b"20"}, "Raise `databases`"),
        (["TALLY.ADD votes ada"], {}, "--loadmodule"),
    ],
)
async def test_a_replica_keeps_its_data_if_it_lacks_what_its_master_has(
    network: Network, autojump_clock: trio.testing.MockClock, how, requests, aux, advice
) -> None:
    with contextlib.closing(LocalServer("--databases", "32", "--loadmodule", TALLY)) as source:
        client = source.connect()
        for request in requests:
            assert not isinstance(client(*request.split()), Error)
        snapshots = next(part for part in source.engine.components if type(part) is Snapshots)
        snapshots.aux_sources.append(lambda: aux)
        assert client("SAVE") == OK
    data = read_file("dump.rdb")
    async with running(network, "--repl-diskless-load", how) as replica:
        master = await network.accept()
        await synchronize(master, 7, 0)
        await until(lambda: replica.link.connected)
        await master.close()
        master = await network.accept()
        await master.introduce()
        await master.say(b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (OTHER_ID, len(data), data))
        await until(lambda: advice in replica.log)
        await network.accept()
        assert replica.counter == 7


async def test_a_resync_does_not_overwrite_an_unknown_snapshot(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(network, "--save", "3600 1") as replica:
        Path("dump.rdb").write_bytes(snapshot(5))  # noqa: ASYNC240
        await synchronize(await network.accept(), 1, 0)
        await until(lambda: replica.link.connected)
        [kept] = [name for name in list_files() if name.startswith("dump.rdb.unread-")]
        assert (read_file(kept), read_file("dump.rdb")) == (snapshot(5), snapshot(1))


async def test_a_cache_never_has_the_masters_snapshot_as_its_own(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    """A crash at any moment of the resync must leave nothing that the next start would load."""
    async with running(network) as replica:
        while_loading: list[str] = []
        keyspace = replica.engine.keyspace
        keyspace.on_snapshot_loaded.append(lambda _: while_loading.extend(list_files()))
        await synchronize(await network.accept(), 1, 0)
        await until(lambda: replica.link.connected)
        assert while_loading
        assert "dump.rdb" not in while_loading
        assert (replica.counter, list_files()) == (1, ["log"])


async def test_a_full_resync_leaves_the_saved_snapshot_of_a_cache_alone(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(network) as replica:
        master = await come_back(network, replica, 1, 0)
        replica.client("SAVE")
        saved = read_file("dump.rdb")
        await send_all_data(master, 2, 100)
        await until(lambda: replica.counter == 2)
        assert read_file("dump.rdb") == saved


async def test_bad_commands_are_logged_and_protocol_errors_reconnect(
    network: Network, autojump_clock: trio.testing.MockClock
) -> None:
    async with running(network, *IGNORING) as replica:
        master = await network.accept()
        await synchronize(master, 0, 0)
        wrong = encode_request([b"LPUSH", b"counter", b"x"])
        await master.say(wrong + encode_request([b"NOSUCH"]) + encode_request([b"GET"]) + INCR)
        await until(lambda: replica.counter == 1)
        assert replica.log.count("== CRITICAL ==") == 3
        await master.say(b"*1\r\n+x\r\n")
        master = await network.accept()
        assert "Protocol error from the master" in replica.log
        # The requests before the error have been executed.
        assert (await master.introduce())[1] == ID
