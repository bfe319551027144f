"""The parsers of INFO and of hellos."""

from __future__ import annotations

import pytest

from sentrio.sentinel.monitor.hello import Hello, parse_hello
from sentrio.sentinel.monitor.info import parse_instance_info

ID = "0123456789abcdef0123456789abcdef01234567"


def test_replica_lines_are_parsed_in_both_formats() -> None:
    info = parse_instance_info(
        f"# Server\r\nrun_id:{ID}\r\n# Replication\r\nrole:master\r\nconnected_slaves:4\r\n"
        "slave0:ip=10.0.0.2,port=6380,state=online,offset=14,lag=1\r\n"
        "slave1:ip=10.0.0.3,port=6381\r\n"
        "slave2:ip=fe80::1,port=6382,state=wait_bgsave,offset=0,lag=0\r\n"
        "slave3:ip=,port=0,state=online\r\nslave4:nonsense\r\n"
        "slave_expires_tracked_keys:0\r\n"
    )
    assert info.run_id == ID
    assert info.role == "master"
    assert info.replicas == [("10.0.0.2", 6380), ("10.0.0.3", 6381), ("fe80::1", 6382)]


def test_replica_fields_are_parsed() -> None:
    info = parse_instance_info(
        f"run_id:{ID}\r\nrole:slave\r\nmaster_host:master.example\r\nmaster_port:6379\r\n"
        "master_link_status:down\r\nmaster_link_down_since_seconds:12\r\n"
        "slave_repl_offset:42\r\nslave_priority:7\r\nreplica_announced:0\r\n"
    )
    assert info.role == "slave"
    assert info.master_host == "master.example"
    assert info.master_port == 6379
    assert info.master_link_up is False
    assert info.master_link_down_time == 12_000
    assert info.offset == 42
    assert info.priority == 7
    assert info.replica_announced is False


def test_missing_or_malformed_fields_have_defaults() -> None:
    info = parse_instance_info("run_id:short\r\nrole:other\r\nmaster_port:x\r\nno line\r\n")
    assert info.run_id == ""
    assert info.role == ""
    assert info.master_port is None
    assert info.offset is None
    assert info.master_link_down_time == 0


def test_hello_round_trips() -> None:
    text = f"10.0.0.1,26379,{ID},3,mymaster,10.0.0.2,6379,2".encode()
    hello = parse_hello(text)
    assert hello is not None
    assert (hello.host, hello.port, hello.run_id, hello.current_epoch) == (
        "10.0.0.1",
        26379,
        ID,
        3,
    )
    assert (hello.master_name, hello.master_host, hello.master_port, hello.config_epoch) == (
        "mymaster",
        "10.0.0.2",
        6379,
        2,
    )
    assert hello.format() == text
    ipv6 = Hello("fe80::1", 26379, ID, 0, "m", "::1", 6379, 0).format()
    assert parse_hello(ipv6) is not None


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"a,b,c",
        f"10.0.0.1,26379,{ID},3,mymaster,10.0.0.2,6379".encode(),
        f"10.0.0.1,26379,{ID},3,mymaster,10.0.0.2,6379,2,9".encode(),
        f"10.0.0.1,port,{ID},3,mymaster,10.0.0.2,6379,2".encode(),
        f"10.0.0.1,0,{ID},3,mymaster,10.0.0.2,6379,2".encode(),
        f"10.0.0.1,26379,{ID},-1,mymaster,10.0.0.2,6379,2".encode(),
        f"10.0.0.1,26379,{ID},3,mymaster,10.0.0.2,70000,2".encode(),
        f"10.0.0.1,26379,{ID},3,mymaster,10.0.0.2,6379,{1 << 64}".encode(),
        b"10.0.0.1,26379,,3,mymaster,10.0.0.2,6379,2",
        b"\xff,26379,\xff",
    ],
)
def test_malformed_hello_parses_as_none(text: bytes) -> None:
    assert parse_hello(text) is None
