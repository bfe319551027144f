"""What the programs of this folder share. Each checks its library's results in a loop."""

import sys
import zlib
from collections.abc import Iterator

from redis import Redis

URL = sys.argv[1]
DIMENSIONS = 64
MAX_ROUNDS = 10_000


def count_rounds() -> Iterator[int]:
    """Yield the numbers of rounds, until the test sets the key `stop`."""
    with Redis.from_url(URL) as db:
        for number in range(MAX_ROUNDS):
            yield number
            assert db.incr("rounds") == number + 1
            if db.exists("stop"):
                return


def embed(text: str) -> list[float]:
    """Return a vector that is close to those of texts with the same words."""
    vector = [0.0] * DIMENSIONS
    for word in text.lower().split():
        vector[zlib.crc32(word.encode()) % DIMENSIONS] += 1.0
    return vector
