"""Indexing text, restarting with saved indexes, and a common phrase, beside an earlier build."""

from __future__ import annotations

import shlex
from array import array
from collections.abc import Iterator
from random import Random
from statistics import median
from typing import Any, Final

from bench.benchmark import SizeOption, benchmark, count_option, report_progress, rounds_option
from bench.load import must, processor_seconds
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio
from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client

TIMEOUT_SECONDS: Final = 1200.0
DIRECTIVES: Final = (
    *("--save", "", "--search-build-timeout", "0", "--search-timeout", "0"),
    *("--slow-read-threshold", "-1"),  # so that one process does all the work
)
VOCABULARY: Final = 20_000
WORDS: Final = 150
DIMENSIONS: Final = 384
VECTOR: Final = ("VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", DIMENSIONS, "DISTANCE_METRIC", "L2")
QUERIES_PER_ROUND: Final = 5

INDEXING: Final = "indexing the text"
RESTART: Final = "restart to the first right answer"
SNAPSHOT: Final = "size of the snapshot"
PHRASE: Final = "a phrase that all small documents have"
ROWS: Final = {
    INDEXING: ("s", max_ratio(1 / 3)),
    RESTART: ("s", max_ratio(1 / 10)),
    SNAPSHOT: ("B", None),
    PHRASE: ("ms", max_ratio(1 / 10)),
}


def make_words(random: Random) -> list[bytes]:
    """Return a vocabulary of random words."""
    return [bytes(random.choices(b"abdegiklmnoprstu", k=7)) for _ in range(VOCABULARY)]


def make_pages(count: int) -> Iterator[list[bytes]]:
    """Yield requests that store documents with a text and a vector."""
    random = Random(1)
    words = make_words(random)
    for number in range(count):
        text = b" ".join(random.choices(words, k=WORDS))
        vector = array("f", [random.random() for _ in range(DIMENSIONS)]).tobytes()
        yield [b"HSET", b"page:%d" % number, b"body", text, b"v", vector]


def make_titles(count: int) -> Iterator[list[bytes]]:
    """Yield requests that store documents of ten words, two of which are the phrase."""
    random = Random(2)
    words = make_words(random)
    for number in range(count):
        title = random.choices(words, k=8)
        title.insert(random.randrange(9), b"running shoes")
        yield [b"HSET", b"title:%d" % number, b"title", b" ".join(title)]


def wait_for_graphs(server: ServerProcess) -> None:
    """Wait until all vectors of the index `pages` are in graphs."""
    with Client(server, timeout=TIMEOUT_SECONDS) as client:
        while True:
            info: Any = client("FT.INFO", "pages")
            if not info[info.index(b"vector_backlog") + 1]:
                return
            client("BLPOP", "nothing", 0.2)


def measure_pages(command: list[str], documents: int) -> dict[str, float]:
    """Return the figures for indexing and for a restart."""
    requests = list(make_pages(documents))
    _, _, _, text, _, vector = requests[-1]
    phrase = b'"%b"=>[KNN 1 @v $v]' % b" ".join(text.split()[:3])
    query = ("FT.SEARCH", "pages", phrase, "NOCONTENT", "PARAMS", 2, "v", vector, "DIALECT", 2)
    with ServerProcess(command, *DIRECTIVES) as server:
        with Client(server, timeout=TIMEOUT_SECONDS) as client:
            client("FT.INFO", "pages")  # imports the module
            client.send_all(requests)
            began = processor_seconds([server])
            must(client("FT.CREATE", "pages", "SCHEMA", "body", "TEXT"))
            must(client("FT.SEARCH", "pages", "*", "LIMIT", 0, 0))
            indexing = processor_seconds([server]) - began
            must(client("FT.ALTER", "pages", "SCHEMA", "ADD", "v", *VECTOR))
            expected = client(*query)
            if client("CONFIG", "GET", "search-save-indexes"):  # earlier builds save no graphs
                wait_for_graphs(server)
            must(client("SAVE"))
        server.kill()
        server.start(TIMEOUT_SECONDS)
        with Client(server, timeout=TIMEOUT_SECONDS) as client:
            if not client(*query) == expected == [1, requests[-1][1]]:
                raise RuntimeError("The index gives a wrong answer.")
            restart = processor_seconds([server])
        size = (server.folder / "dump.rdb").stat().st_size
    return {INDEXING: indexing, RESTART: restart, SNAPSHOT: size}


def measure_phrase(command: list[str], documents: int, rounds: int) -> float:
    """Return the milliseconds of a search for the ten best matches of a phrase."""
    times = []
    with (
        ServerProcess(command, *DIRECTIVES) as server,
        Client(server, timeout=TIMEOUT_SECONDS) as client,
    ):
        client.send_all(make_titles(documents))
        must(client("FT.CREATE", "titles", "SCHEMA", "title", "TEXT"))
        must(client("FT.SEARCH", "titles", "*"))
        for _ in range(rounds):
            began = processor_seconds([server])
            for _ in range(QUERIES_PER_ROUND):
                must(client("FT.SEARCH", "titles", '"running shoes"', "WITHSCORES"))
            times.append((processor_seconds([server]) - began) / QUERIES_PER_ROUND)
    return 1000 * median(times)


@benchmark(
    rounds_option(3),
    count_option("--documents", 30_000, 200, "How many documents with a text and a vector."),
    count_option("--titles", 100_000, 2000, "How many small documents for the phrase."),
    SizeOption("--baseline", "", "", "The command that starts a node of an earlier build."),
)
def run(
    servers: Servers, rounds: int, documents: int, titles: int, baseline: str
) -> Iterator[Table]:
    """Full-text search: building an index, a restart, and a phrase with its scores.

    Each large document has 150 words out of 20,000, and a vector of 384 dimensions in an HNSW
    index. All times are the server's processor time. That of a restart is counted from the start of
    the process. The targets are relative to `--baseline`, a build that does not save its indexes.
    """
    figures = []
    for command in filter(None, [servers.ours, shlex.split(baseline)]):
        report_progress(shlex.join(command))
        phrase = measure_phrase(command, titles, rounds)
        figures.append({**measure_pages(command, documents), PHRASE: phrase})
    rows = [
        Measurement(name, unit, figures[0][name], figures[1][name], target)
        if baseline
        else Measurement(name, unit, figures[0][name])
        for name, (unit, target) in ROWS.items()
    ]
    yield Table("Text indexes", rows, theirs="Baseline")
