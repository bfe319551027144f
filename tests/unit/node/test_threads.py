"""What several servers of one process share must survive threads that interrupt each other."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator

import pytest

from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.lzf import compress, decompress


@pytest.fixture(autouse=True)
def quick_switches() -> Iterator[None]:
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(interval)


def run_together(work: Callable[[int], bool]) -> None:
    """Call a function with 0 to 3 in four threads, and assert that it returns True in each."""
    results: list[bool] = []
    threads = [
        threading.Thread(target=lambda number: results.append(work(number)), args=(number,))
        for number in range(4)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert results == [True] * 4


def test_slots() -> None:
    slots = {f"{{{number}}}".encode(): key_slot(f"{{{number}}}".encode()) for number in range(4)}

    def work(number: int) -> bool:
        tag = f"{{{number}}}".encode()
        keys = [tag + b"%d" % suffix for suffix in range(1000)]
        return all(key_slot(key) == key_slot(key) == slots[tag] for key in keys * 40)

    run_together(work)


def test_compression() -> None:
    def work(number: int) -> bool:
        text = b"".join(b"%d %d," % (n * (number + 3) % 97, n % 13) for n in range(1000))
        for _ in range(30):
            packed = compress(text)
            if packed is None or decompress(packed, len(text)) != text:
                return False
        return True

    run_together(work)
