"""Strings: their encodings and their memory."""

from __future__ import annotations

import sys

import pytest

from sentrio.node.structures.collection import measure_string
from sentrio.node.types.string.value import encoding
from tests.support.engine.inprocess import LocalServer


@pytest.mark.parametrize(
    ("value", "name"),
    [
        (b"", "embstr"),
        (b"0", "int"),
        (b"-1", "int"),
        (b"9223372036854775807", "int"),
        (b"-9223372036854775808", "int"),
        (b"9223372036854775808", "embstr"),
        (b"01", "embstr"),
        (b"1.5", "embstr"),
        (b"x" * 44, "embstr"),
        (b"x" * 45, "raw"),
        (bytearray(b"1"), "raw"),
    ],
)
def test_encoding(value: bytes | bytearray, name: str) -> None:
    assert encoding(value) == name


@pytest.mark.parametrize("length", [0, 1, 14, 15, 16, 100, 511, 5000])
def test_memory(length: int) -> None:
    text = b"x" * length
    assert sys.getsizeof(text) <= measure_string(text) < sys.getsizeof(text) + 16
    changed = bytearray(text)
    changed += b"y"
    changed[:1] = b""
    assert sys.getsizeof(changed) <= measure_string(changed) < sys.getsizeof(changed) + 32


@pytest.mark.parametrize("value", [b"12", b"abc", b"x" * 44, b"x" * 45])
def test_the_result_of_bitop_is_raw(value: bytes) -> None:
    with LocalServer() as server:
        client = server.connect()
        client("SET", "source", value)
        assert client("BITOP", "OR", "result", "source") == len(value)
        assert client("OBJECT", "ENCODING", "result") == b"raw"
        assert client("GET", "result") == value
