"""A small data set with each of the classic types in each of its encodings."""

from __future__ import annotations

import os

from tests.support.clients.wire import Argument, Client, Error


def fill(client: Client) -> None:
    """Write values of all types, in small and large encodings, some with an expiry."""

    def send(*words: Argument) -> None:
        assert not isinstance(client(*words), Error)

    for size in (3, 600):
        members = [f"member:{n}" for n in range(size)]
        send("SET", f"string:{size}", "x" * size)
        send("SET", f"random:{size}", os.urandom(size))
        send("SET", f"number:{size}", size * 10**15)
        send("RPUSH", f"list:{size}", *members)
        send("SADD", f"set:{size}", *members)
        send("SADD", f"intset:{size}", *range(-size, size))
        send("HSET", f"hash:{size}", *(word for m in members for word in (m, m * 2)))
        send("ZADD", f"zset:{size}", *(word for m in members for word in (len(m) / 7, m)))
        send("APPEND", f"string:{size}", "more")
    send("SET", "deadline", "value", "EX", 1000)
    send("PEXPIRE", "hash:3", 1_000_000)
    send("SELECT", 5)
    send("SET", "elsewhere", "value")
    send("SELECT", 0)
