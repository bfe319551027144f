"""No value adds a line to INFO, or takes an escape sequence to its reader."""

from __future__ import annotations

from sentrio.node.client.info import parse_info
from sentrio.node.engine.information import InfoFormatter, Section


def test_a_field_stays_one_line_of_text() -> None:
    section = Section("Server", lambda: [("zone\n", "é\x1b[2J\r\nrole:master\udcff")])
    text = InfoFormatter([section]).print([], 0).decode()
    assert text == "# Server\r\nzone\\n:é\\x1b[2J\\r\\nrole:master\\xff\r\n"


def test_only_a_line_break_ends_a_field_of_another_server() -> None:
    reply = "role:slave\r\nzone:a\u2028role:master\x1crole:master\r\n".encode()
    assert parse_info(reply)["role"] == "slave"
