"""A request calls the command that it names, whatever the one before it has called."""

from __future__ import annotations

from random import Random

from tests.support.clients.wire import Reply
from tests.support.engine.inprocess import LocalServer

# The parser gives equal names as the same object, so these are not created again for each request.
REQUESTS: list[list[bytes]] = [
    [b"ECHO", b"x"],
    [b"echo", b"x"],
    [b"eChO", b"x"],
    [b"STRLEN", b"x"],
    [b"CLIENT", b"GETNAME"],
    [b"CLIENT", b"NO-TOUCH", b"off"],
    [b"CLIENT", b"MISSING"],
    [b"MISSING", b"x"],
    [b"", b"x"],
    [b"ECHO"],
]


def test_lookup_is_independent_of_the_previous_command() -> None:
    with LocalServer() as server:

        def ask(*requests: list[bytes]) -> Reply:
            client = server.connect()
            for argv in requests:
                server.engine.execute(client.session, list(argv))
            replies = [client.read() for _ in requests]
            client.close()
            return replies[-1]

        alone = [ask(argv) for argv in REQUESTS]
        assert alone[0] == alone[1] == alone[2] == b"x"
        draw = Random(0)
        for _ in range(300):
            before = [draw.choice(REQUESTS) for _ in range(3)]
            at = draw.randrange(len(REQUESTS))
            assert ask(*before, REQUESTS[at]) == alone[at]
