"""Which address a client gets, by the network that it comes from."""

from __future__ import annotations

import pytest

from sentrio.node.protocol.client_addresses import (
    MAX_NETWORKS,
    UNIFORM,
    Audiences,
    ClientAddresses,
    InvalidAddress,
    parse_addresses,
    parse_network,
    parse_routes,
)


def announce(*words: str) -> ClientAddresses:
    """Return what a server with these routes announces."""
    return ClientAddresses("", "", 0, 0, parse_routes(words))


def test_the_most_specific_network_counts() -> None:
    announced = announce(
        *("0.0.0.0/0", "out.example", "1", "10.0.0.0/8", "10.9.9.9", "2", "3"),
        *("10.0.0.1", "127.0.0.1", "4", "fd00::/8", "fd00::9", "5"),
    )
    audiences = Audiences([UNIFORM, announced, announce("10.1.0.0/16", "other.example", "6")])
    for client, host in {
        b"192.0.2.1:50": "out.example",
        b"10.2.0.1:50": "10.9.9.9",
        b"10.1.0.1:50": "10.9.9.9",  # an audience of its own, because of the other server
        b"10.0.0.1:50": "127.0.0.1",
        b"[::ffff:10.0.0.1]:50": "127.0.0.1",  # IPv4 on an IPv6 socket
        b"[fd00::1]:50": "fd00::9",
        b"[fd00::1%eth0]:50": "fd00::9",
        b"[2001:db8::1]:50": None,
        b"/run/sentrio.sock:0": "out.example",  # as 127.0.0.1
        b"?:0": "out.example",
    }.items():
        route = announced.find_route(audiences.find(client))
        assert (route and route.host) == host, client
    assert audiences.find(b"10.1.0.1:50").text == "10.1.0.0/16"
    assert audiences.find(b"10.1.0.1:51") is audiences.find(b"10.1.0.2:50")


def test_networks_and_ports_are_normalized() -> None:
    (route,) = parse_routes(["10.1.2.3/8", "host", "7000", "7000"])
    assert route.words == ["10.0.0.0/8", "host", "7000"]
    assert parse_network("FD00::1").text == "fd00::1/128"
    first, second = parse_routes(
        ["10.0.0.0/8", "a", "1", "10.0.0.1", "b", "2", "3", "10.0.0.9/8", "c", "4"]
    )
    assert (first.words, second.host) == (["10.0.0.1/32", "b", "2", "3"], "c")
    for words in (["10.0.0.0/8", "*", "*"], ["10.0.0.0/8", "host", "*", "1"]):
        (route,) = parse_routes(words)
        assert route.words == words


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("10.0.0.0/8 host", "expected CIDR ENDPOINT PORT"),
        ("10.0.0.0/33 host 1", "'10.0.0.0/33' is not a network"),
        ("10.0.0.0/ host 1", "'10.0.0.0/' is not a network"),
        ("10.0.0/8 host 1", "'10.0.0/8' is not a network"),
        ("host 10.0.0.0/8 1", "'host' is not a network"),
        ("10.0.0.0/8 ho;st 1", "'ho;st' is not an IP address or a host name"),
        ("10.0.0.0/8 a..b 1", "'a..b' is not a host name"),
        ("10.0.0.0/8 host 0", "'0' is not a port"),
        ("10.0.0.0/8 host x", "'x' is not a port: a number from 1 to 65535, or "),
        ("10.0.0.0/8 host 1 65536", "'65536' is not a port"),
        (" ".join(f"10.0.0.{n} host 1" for n in range(MAX_NETWORKS + 1)), "at most 32 networks"),
    ],
)
def test_invalid_routes(words: str, why: str) -> None:
    with pytest.raises(InvalidAddress, match=why):
        parse_routes(words.split())


def test_announced_addresses_round_trip_as_one_word() -> None:
    routes = parse_routes(["10.0.0.0/8", "host", "1", "2", "fd00::/8", "fd00::1", "3"])
    for announced in (
        ClientAddresses("192.0.2.1", "2001:db8::1", 7000, 7001, routes),
        ClientAddresses("", "", 0, 7001, ()),
        announce("0.0.0.0/0", "host", "1"),
        UNIFORM,
    ):
        assert not set(announced.text) & set(" \t\n")
        assert parse_addresses(announced.text).text == announced.text
    assert parse_addresses("port=1;later=x").port == 1
    for text in ("ipv4=::1", "ipv6=fe80::1%eth0", "ipv4=host", "port=", "port=x", "for=x,y,z"):
        with pytest.raises(InvalidAddress):
            parse_addresses(text)
