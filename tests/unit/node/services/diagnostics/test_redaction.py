"""MONITOR and the slow log show no password, even if its request is refused."""

from contextlib import closing

import pytest

from tests.support.engine.inprocess import LocalServer


@pytest.mark.parametrize(
    "request_",
    [
        "AUTH shop sesame",
        "AUTH shop sesame more",
        "HELLO 4 AUTH shop sesame",
        "HELLO AUTH shop sesame",
        "HELLO sesame",
        "HELLO 3 NEWER AUTH shop sesame",
        "HELLO 3 AUTH sesame",
        "HELLO 3 AUHT shop sesame",
        "HELLO 3 AUTH shop open sesame",
        "CONFIG SET requirepass open sesame",
        "CONFIG SET nosuch 1 masterauth sesame",
        "MIGRATE host 1 key 0 1 NEWER AUTH2 shop sesame",
        "ACL SETUSER shop >sesame nosuch",
    ],
)
def test_a_refused_request_shows_no_password(request_):
    with closing(LocalServer("--slowlog-log-slower-than", "0")) as server:
        monitor, client = server.connect(), server.connect()
        monitor("MONITOR")
        client(*request_.split())
        shown = repr([monitor.session.out, client("SLOWLOG", "GET")])
    assert "(redacted)" in shown
    assert "sesame" not in shown
