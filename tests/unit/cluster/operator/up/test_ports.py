"""`sentrio up` starts only if all its ports are free, and says who uses a port that is not."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Iterator

import pytest

from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.up.ports import (
    claim_next_range,
    claim_ports,
    find_listener,
    find_ports,
    is_free,
)
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.testing import free_port_range

HOST = "127.0.0.1"
linux = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


@pytest.fixture
def ports() -> list[int]:
    first = free_port_range(3)
    return [first, first + 1, first + 2]


@pytest.fixture
def taken(ports: list[int]) -> Iterator[int]:
    """Listen on the second port, as another program would."""
    with socket.socket() as listener:
        listener.bind((HOST, ports[1]))
        listener.listen()
        yield ports[1]


def test_free_ports_can_be_used(ports: list[int]) -> None:
    with claim_ports(HOST, ports):
        assert all(is_free(HOST, port) for port in ports)


def test_a_port_in_use_is_refused_with_free_ones_instead(ports: list[int], taken: int) -> None:
    with pytest.raises(Refused, match=rf"^Port {taken} is in use") as refused:
        claim_ports(HOST, ports).__enter__()
    other = int(str(refused.value).rpartition("--port ")[2].strip("."))
    assert other == find_ports(HOST, ports)
    assert (other - ports[0]) % 100 == 0
    assert all(is_free(HOST, other + n) for n in range(3))


@linux
def test_the_program_that_uses_a_port_is_named(taken: int) -> None:
    assert find_listener(taken).endswith(f"(process {os.getpid()})")
    assert find_listener(free_port_range(1)) == ""


@linux
def test_ports_are_claimed_before_anything_listens(ports: list[int]) -> None:
    reason = f"^Port {ports[1]} is in use by another `sentrio up`"
    with claim_ports(HOST, ports[1:]), pytest.raises(Refused, match=reason):
        claim_ports(HOST, ports).__enter__()
    with claim_ports(HOST, ports):
        pass


@linux
def test_a_range_is_claimed_as_it_is_chosen(ports: list[int]) -> None:
    with claim_next_range(HOST, ports) as first, claim_next_range(HOST, ports) as second:
        assert ports[0] == first < second


@linux
def test_a_rejected_range_is_released(ports: list[int], taken: int) -> None:
    with claim_next_range(HOST, ports) as first, claim_ports(HOST, ports[:1]):
        assert first > taken


def test_the_search_ends_at_the_last_port(taken: int) -> None:
    with pytest.raises(Refused, match=rf"^No range of ports from {taken} on is free"):
        claim_next_range(HOST, [taken, MAX_PORT]).__enter__()


def test_a_port_whose_last_connection_has_just_closed_is_free(ports: list[int]) -> None:
    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((HOST, ports[0]))
        listener.listen()
        client = socket.create_connection((HOST, ports[0]))
        server, _ = listener.accept()
        server.close()  # the side that closes first keeps the port in TIME_WAIT
        assert client.recv(1) == b""
        client.close()
    assert is_free(HOST, ports[0])
