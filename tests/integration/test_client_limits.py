"""Limits on the number, idle time, output and memory of clients; pauses and disconnects."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest

from sentrio.testing import ServerProcess, wait_until
from tests.conftest import StartServer
from tests.support.clients.wire import (
    OK,
    PONG,
    Argument,
    Client,
    Closed,
    Error,
    Push,
    Simple,
    client_id,
    encode,
    info,
)

MEGABYTE = 1024 * 1024


def listing(client: Client) -> dict[int, dict[str, str]]:
    """Return the fields of CLIENT LIST, by client ID."""
    text = client("CLIENT", "LIST")
    assert isinstance(text, bytes)
    found = {}
    for line in text.decode().splitlines():
        fields = dict(field.split("=", 1) for field in line.split(" "))
        found[int(fields["id"])] = fields
    return found


def is_cut(client: Client) -> bool:
    """Discard the input, and return whether the server has closed the connection."""
    client.socket.setblocking(False)
    try:
        while True:
            if not client.socket.recv(MEGABYTE):
                return True
    except BlockingIOError:
        return False
    except OSError:
        return True


# --- number and idle time ------------------------------------------------------------------------


def test_more_clients_than_allowed(start_node: StartServer) -> None:
    node = start_node("--maxclients", "3")
    clients = [Client(node) for _ in range(3)]
    for client in clients:
        assert client("PING") == PONG
    with Client(node) as refused:
        assert refused.read() == Error(b"ERR max number of clients reached")
        assert refused.read_rest() == b""
    assert int(info(clients[0])["rejected_connections"]) == 1
    clients[0].close()
    wait_until(lambda: len(listing(clients[1])) == 2, "the connection is gone")
    with Client(node) as client:
        assert client("PING") == PONG
    assert clients[1]("CONFIG", "SET", "maxclients", "100") == OK
    more = [Client(node) for _ in range(10)]
    assert all(client("PING") == PONG for client in more)
    for client in (*clients, *more):
        client.close()


def test_a_new_limit_of_arguments_holds_for_connected_clients(start_node: StartServer) -> None:
    with Client(start_node("--proto-max-bulk-len", "1mb")) as client:
        assert client("CONFIG", "SET", "proto-max-bulk-len", "4mb") == OK
        assert client("SET", "key", b"x" * 3_000_000) == OK
        assert client("CONFIG", "SET", "proto-max-bulk-len", "2mb") == OK
        client.send_raw(b"*2\r\n$3\r\nGET\r\n$3000000\r\n")
        assert client.read() == Error(b"ERR Protocol error: invalid bulk length")


def test_idle_clients_are_closed(start_node: StartServer) -> None:
    # Long enough that the active client does not time out on a busy machine.
    node = start_node("--timeout", "2", "--loglevel", "verbose")
    idle, blocked, subscriber, monitor, active = (Client(node) for _ in range(5))
    idle("PING")
    blocked.send("BLPOP", "list", 0)
    subscriber("SUBSCRIBE", "a")
    monitor("MONITOR")
    wait_until(lambda: active("PING") == PONG and is_cut(idle), "the timeout")
    assert "Closing idle client" in node.log
    for client in (blocked, subscriber, monitor):
        assert not is_cut(client)
    assert active("RPUSH", "list", "x") == 1
    for client in (idle, blocked, subscriber, monitor, active):
        client.close()


# --- output --------------------------------------------------------------------------------------


def test_a_slow_subscriber_is_cut(start_node: StartServer) -> None:
    node = start_node("--client-output-buffer-limit", "pubsub", "4mb", "0", "0")
    slow, fast, publisher = (Client(node) for _ in range(3))
    slow("SUBSCRIBE", "a")
    fast("SUBSCRIBE", "a")
    process = psutil.Process(node.pid)
    before = process.memory_info().rss
    most = 0
    message = b"x" * 100_000
    for _ in range(400):
        publisher("PUBLISH", "a", message)
        assert fast.read() == [b"message", b"a", message]
        most = max(most, process.memory_info().rss - before)
    wait_until(
        lambda: int(info(publisher)["client_output_buffer_limit_disconnections"]) == 1, "cut"
    )
    assert "scheduled to be closed ASAP for overcoming of output buffer limits" in node.log
    assert publisher("PUBLISH", "a", "x") == 1
    assert most < 24 * MEGABYTE
    rest = slow.read_rest()
    assert 100_000 < len(rest) < 40_000_000
    for client in (slow, fast, publisher):
        client.close()


def test_cached_replies_count_towards_the_output_limit(start_node: StartServer) -> None:
    """All clients share one cached reply of COMMAND, but it counts towards each client's limit."""
    node = start_node("--client-output-buffer-limit", "normal", "4mb", "0", "0")
    slow, other = Client(node), Client(node)
    slow.send_raw(encode(("COMMAND",)) * 1000)  # nearly 70 MB of replies
    wait_until(lambda: int(info(other)["client_output_buffer_limit_disconnections"]) == 1, "cut")
    assert isinstance(other("COMMAND"), list)
    for client in (slow, other):
        client.close()


FLOODS: dict[str, list[tuple[Argument, ...]]] = {
    "one string": [("GET", "large")],
    "an array": [("LRANGE", "list", 0, -1)],
    "a transaction": [("MULTI",), *[("GET", "string")] * 50, ("EXEC",)],
    "a script": [("EVAL", "return redis.call('GET', KEYS[1])", 1, "large")],
    "keys": [("KEYS", "*")],
    "fields": [("HRANDFIELD", "hash", -(2**62))],
    "members": [("SRANDMEMBER", "set", -(2**62))],
    "ranked members": [("ZRANDMEMBER", "zset", -(2**62))],
}


@pytest.mark.long
@pytest.mark.parametrize("flood", FLOODS)
def test_replies_that_reach_the_hard_limit_are_not_sent(
    start_node: StartServer, flood: str
) -> None:
    """The client is disconnected at once, although it would read them."""
    node = start_node("--enable-debug-command", "yes")
    with Client(node) as other, Client(node) as client:
        other("SET", "large", b"x" * 110_000)
        other("SET", "string", b"x" * 4_000)
        other("RPUSH", "list", *[b"x" * 1_000] * 110)
        other("HSET", "hash", "field", "value")
        other("SADD", "set", "member")
        other("ZADD", "zset", 1, "member")
        other("DEBUG", "POPULATE", 10_000)
        assert other("CONFIG", "SET", "client-output-buffer-limit", "normal 100000 0 0") == OK
        assert len(client.pipeline([[b"GET", b"string"]] * 20)) == 20
        requests = [("PING",), *FLOODS[flood], ("SET", "late", 1)]
        client.send_raw(b"".join([encode(request) for request in requests]))
        # While a script is suspended, earlier replies are sent.
        assert client.read_rest() in (b"", b"+PONG\r\n" if flood == "a script" else b"")
        assert int(info(other)["client_output_buffer_limit_disconnections"]) == 1
        assert other("EXISTS", "late") == 0
        assert other("PING") == Simple(b"PONG")
    assert "scheduled to be closed ASAP for overcoming of output buffer limits" in node.log


def test_many_small_messages_in_one_batch(start_node: StartServer) -> None:
    node = start_node("--client-output-buffer-limit", "pubsub", "1mb", "0", "0")
    slow, publisher = Client(node), Client(node)
    slow("SSUBSCRIBE", "a")  # a client with only shard channels is a subscriber, too
    process = psutil.Process(node.pid)
    before = process.memory_info().rss
    batch = encode(("SPUBLISH", "a", "x" * 20)) * 5000
    for _ in range(100):
        publisher.send_raw(batch)
        replies = {publisher.read() for _ in range(5000)}
        if 0 in replies:
            break
    else:
        pytest.fail("the slow subscriber was not cut")
    assert process.memory_info().rss - before < 24 * MEGABYTE
    assert is_cut(slow)
    for client in (slow, publisher):
        client.close()


def test_the_soft_limit(start_node: StartServer) -> None:
    node = start_node("--client-output-buffer-limit", "pubsub", "0", "1mb", "1")
    slow, publisher = Client(node), Client(node)
    number = client_id(slow)
    slow("SUBSCRIBE", "a")
    message = b"x" * 100_000
    began = time.monotonic()
    while publisher("PUBLISH", "a", message) == 1 and held(publisher, number) < 2 * MEGABYTE:
        pass
    # The server sends nothing more to the client, but disconnects it when the time has passed.
    wait_until(lambda: number not in listing(publisher), "cut")
    assert time.monotonic() - began > 0.9
    for client in (slow, publisher):
        client.close()


def held(client: Client, number: int) -> int:
    """Return the size of another client's output buffer, or 0 if it is disconnected."""
    return int(listing(client).get(number, {}).get("omem", 0))


def test_normal_clients_have_no_limit_by_default(node: ServerProcess) -> None:
    with Client(node) as slow, Client(node) as client:
        client("SET", "key", b"x" * MEGABYTE)
        number = client_id(slow)
        for _ in range(40):
            slow.send("GET", "key")
        wait_until(lambda: int(listing(client)[number]["omem"]) > 20 * MEGABYTE, "replies wait")
        about = listing(client)[number]
        assert about["events"] == "rw"
        assert int(about["oll"]) >= 1
        assert int(about["tot-mem"]) > int(about["omem"])
        for _ in range(40):
            reply = slow.read()
            assert isinstance(reply, bytes)
            assert len(reply) == MEGABYTE
        wait_until(lambda: listing(client)[number]["omem"] == "0", "all is sent")
        client("DEL", "key")


@pytest.mark.long
def test_a_closing_client_that_does_not_read_costs_nothing(node: ServerProcess) -> None:
    with Client(node) as slow, Client(node) as client:
        client("SET", "key", b"x" * MEGABYTE)
        for _ in range(20):
            slow.send("GET", "key")
        slow.send("QUIT")
        slow.send("PING")
        process = psutil.Process(node.pid)
        wait_until(lambda: any(int(each["omem"]) for each in listing(client).values()), "waiting")
        before = sum(process.cpu_times()[:2])
        time.sleep(0.5)  # the test measures processor time over a period
        assert sum(process.cpu_times()[:2]) - before < 0.3
        rest = slow.read_rest()
        assert rest.endswith(b"+OK\r\n")
        client("DEL", "key")


# --- memory of clients ---------------------------------------------------------------------------


@pytest.fixture
def limited(start_node: StartServer) -> ServerProcess:
    """A node whose clients may use 8 MB in total."""
    return start_node("--maxmemory-clients", "8mb")


def grow_by_query(client: Client) -> None:
    """Begin a large request. It counts with the length that it announces."""
    client.send_raw(b"*2\r\n$3\r\nGET\r\n$100000000\r\nx")


def grow_by_queue(client: Client) -> None:
    """Queue 30 MB of commands in a transaction."""
    client("MULTI")
    for _ in range(30):
        client.send("SET", "key", b"x" * MEGABYTE)
        client.read()


def grow_by_replies(client: Client) -> None:
    """Request 30 MB of replies without reading them."""
    client("SETRANGE", "big", MEGABYTE, "x")
    for _ in range(30):
        client.send("GET", "big")


def grow_by_channels(client: Client) -> None:
    """Subscribe to channels with long names."""
    for number in range(40):
        client.send("SUBSCRIBE", f"{number}".encode() + b"x" * 500_000)
        client.read()


def grow_by_watches(client: Client) -> None:
    """Watch keys with long names."""
    for number in range(40):
        client.send("WATCH", f"{number}".encode() + b"x" * 500_000)
        client.read()


@pytest.mark.parametrize(
    "grow", [grow_by_query, grow_by_queue, grow_by_replies, grow_by_channels, grow_by_watches]
)
def test_a_large_client_is_evicted(limited: ServerProcess, grow: Callable[[Client], None]) -> None:
    with Client(limited) as large, Client(limited) as small:
        small("PING")
        with contextlib.suppress(OSError, Closed):
            grow(large)
        wait_until(lambda: int(info(small)["evicted_clients"]) == 1, "evicted")
        wait_until(lambda: is_cut(large), "the connection ends")
        assert small("PING") == PONG
        assert "Evicting client: id=" in limited.log
        assert small("DBSIZE") in (0, 1)


def test_no_evict_client_is_not_evicted(limited: ServerProcess) -> None:
    with Client(limited) as spared, Client(limited) as other, Client(limited) as third:
        assert spared("CLIENT", "NO-EVICT", "ON") == OK
        spared("MULTI")
        for _ in range(5):
            spared("SET", "key", b"x" * MEGABYTE)
        assert other("PING") == PONG
        for _ in range(10):
            spared.send("SET", "key", b"x" * MEGABYTE)
        # All other clients are evicted instead.
        wait_until(lambda: is_cut(other) and is_cut(third), "the others are evicted")
        assert not is_cut(spared)


def test_largest_clients_are_evicted_first(start_node: StartServer) -> None:
    node = start_node()
    sizes = [3, 9, 6]
    clients = [Client(node) for _ in sizes]
    for client, size in zip(clients, sizes, strict=True):
        client("MULTI")
        for _ in range(size):
            client("SET", "key", b"x" * MEGABYTE)
    with Client(node) as admin:
        assert admin("CONFIG", "SET", "maxmemory-clients", "11mb") == OK
        assert int(info(admin)["evicted_clients"]) == 1
        assert is_cut(clients[1])
        assert admin("CONFIG", "SET", "maxmemory", "100mb", "maxmemory-clients", "5%") == OK
        assert int(info(admin)["evicted_clients"]) == 2
        assert is_cut(clients[2])
        assert not is_cut(clients[0])
        assert admin("CONFIG", "SET", "maxmemory-clients", "0") == OK
    for client in clients:
        client.close()


# --- unauthenticated clients ---------------------------------------------------------------------


def test_a_pipeline_that_begins_with_auth(start_node: StartServer) -> None:
    node = start_node("--requirepass", "secret")
    large = b"x" * 100_000
    many = [str(number) for number in range(100)]
    requests = [
        encode(("AUTH", "secret")),
        encode(("SET", "key", large)),
        encode(("DEL", *many)),
        b"ECHO inline\r\n",
    ]
    whole = b"".join(requests)
    for cut in (len(whole), 20, len(requests[0]), len(requests[0]) + 1, 70_000):
        with Client(node) as client:
            client.send_raw(whole[:cut])
            if cut < len(whole):
                with Client(node) as other:
                    other("AUTH", "secret")
                    other("PING")
                client.send_raw(whole[cut:])
            assert [client.read() for _ in range(4)] == [OK, OK, 0, b"inline"]


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        (encode(("PING",) * 11), b"ERR Protocol error: unauthenticated multibulk length"),
        (encode(("PING", "x" * 16385)), b"ERR Protocol error: unauthenticated bulk length"),
    ],
    ids=["many arguments", "a long argument"],
)
def test_unauthenticated_clients_may_send_little(
    start_node: StartServer, request_: bytes, error: bytes
) -> None:
    node = start_node("--requirepass", "secret")
    for words in ([], ["AUTH", "wrong"], ["AUTH", "secret"]):
        with Client(node) as client:
            if words == ["AUTH", "secret"]:
                assert client("AUTH", "secret") == OK
                assert client("RESET") == Simple(b"RESET")
                words = []
            client.send_raw((" ".join(words) + "\r\n").encode() + request_)
            if words:
                client.read()
            assert client.read() == Error(error)
            assert client.read_rest() == b""


# --- pauses, disconnects, messages ---------------------------------------------------------------


def test_client_pause_holds_a_pipeline_from_its_first_write(node: ServerProcess) -> None:
    with Client(node) as client, Client(node) as admin:
        number = client_id(client)
        assert admin("CLIENT", "PAUSE", 100_000, "WRITE") == OK
        client.send_raw(
            encode(("GET", "key")) + encode(("SET", "key", "1")) + encode(("INCR", "key")) * 5000
        )
        client.read()
        wait_until(lambda: "b" in listing(admin)[number]["flags"], "put off")
        assert int(listing(admin)[number]["qbuf"]) > 5000
        assert admin("EXISTS", "key") == 0
        assert int(info(admin)["blocked_clients"]) == 1
        assert admin("CLIENT", "UNPAUSE") == OK
        assert client.read() == OK
        assert [client.read() for _ in range(5000)] == list(range(2, 5002))


def test_a_pause_ends_by_itself(node: ServerProcess) -> None:
    with Client(node) as client, Client(node) as admin:
        began = time.monotonic()
        admin("CLIENT", "PAUSE", 150)
        assert client("SET", "key", "1") == OK
        assert time.monotonic() - began > 0.14
        assert admin("GET", "key") == b"1"


def test_client_kill_closes_another_or_the_calling_connection(node: ServerProcess) -> None:
    with Client(node) as client, Client(node) as other:
        number = client_id(other)
        assert client("CLIENT", "KILL", "ID", number) == 1
        assert other.read_rest() == b""
        me = client_id(client)
        client.send_raw(
            encode(("CLIENT", "KILL", "ID", me, "SKIPME", "NO")) + encode(("SET", "after", "1"))
        )
        assert client.read() == 1
        assert client.read_rest() == b""
    with Client(node) as client:
        assert client("EXISTS", "after") == 0


def test_a_client_on_a_unix_socket(start_node: StartServer, tmp_path: Path) -> None:
    path = str(tmp_path / "socket")
    node = start_node("--unixsocket", path)
    with Client(path) as client, Client(node) as monitor:
        monitor("MONITOR")
        (about,) = [each for each in listing(client).values() if "U" in each["flags"]]
        assert about["addr"] == f"{path}:0"
        assert about["laddr"] == f"{path}:0"
        client("GET", "x")
        shown = monitor.read()
        assert isinstance(shown, Simple)
        assert shown.text.endswith(f'[0 unix:{path}] "GET" "x"'.encode())
        assert monitor("CLIENT", "KILL", f"{path}:0") == OK
        assert client.read_rest() == b""


def test_large_messages_reach_many_subscribers(node: ServerProcess) -> None:
    old = [Client(node) for _ in range(25)]
    new = [Client(node, 3) for _ in range(25)]
    message = b"x" * 200_000
    for client in (*old, *new):
        client.send("SUBSCRIBE", "a")
        client.read()
    with Client(node) as publisher:
        for _ in range(3):
            assert publisher("PUBLISH", "a", message) == 50
    for _ in range(3):
        for client in old:
            assert client.read() == [b"message", b"a", message]
        for client in new:
            assert client.read() == Push([b"message", b"a", message])
    for client in (*old, *new):
        client.close()


def test_events_of_active_expiry_reach_listeners(start_node: StartServer) -> None:
    node = start_node("--notify-keyspace-events", "Ex")
    with Client(node) as listener, Client(node) as client:
        listener("PSUBSCRIBE", "__keyevent@*__:expired")
        count = 500
        for number in range(count):
            client("SET", f"key:{number}", "x", "PX", 1)
        seen = set()
        for _ in range(count):
            message = listener.read()
            assert isinstance(message, list)
            seen.add(message[3])
        assert len(seen) == count
