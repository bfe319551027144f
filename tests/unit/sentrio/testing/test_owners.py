"""How the fixtures find out which server has opened a connection, where there is only lsof."""

from __future__ import annotations

from sentrio.testing.owners import read_lsof

LSOF = """\
p100
f5
n127.0.0.1:7000
f6
n127.0.0.1:50001->127.0.0.1:7101
p200
n*:7001
n*:*
n127.0.0.1:50002->127.0.0.1:7100
p300
n127.0.0.1:50003->127.0.0.1:7100
"""


def test_a_connection_belongs_to_the_server_of_its_process() -> None:
    """The third connection is a client's, and the fourth is closed."""
    peers = [(50001, 7101), (50002, 7100), (50003, 7100), (50004, 7100)]
    servers = {"master": [7000], "replica": [7001], "killed": [7002]}
    assert read_lsof(LSOF, peers, servers) == {
        (50001, 7101): {"master"},
        (50002, 7100): {"replica"},
    }
