"""The commands that RediSearch logs, in an append-only file and in a replication stream."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import pytest

from sentrio.node.engine.component import find_component
from sentrio.node.module_api.component import Modules
from sentrio.node.module_api.metadata import Revision
from sentrio.node.modules.search.word_tables import WordTable
from sentrio.node.protocol.resp import encode_request
from sentrio.node.replication.executor import StreamExecutor
from tests.support.engine.inprocess import LocalServer, follow_log, read_log
from tests.support.engine.replay import replay_file, replay_stream
from tests.support.samples.search_records import KIND, encode_fields, make_index

Replay = Callable[[LocalServer, bytes], None]
CREATE = "FT._CREATEIFNX boats SCHEMA kind TAG"


def encode(*lines: str) -> bytes:
    return b"".join(encode_request(line.encode().split()) for line in lines)


def get_revision(server: LocalServer) -> Revision:
    return find_component(server.engine.components, Modules).metadata.revision


def get_entries(server: LocalServer) -> Mapping[bytes, bytes]:
    return get_revision(server).entries.get("search", {})


@pytest.mark.parametrize("replay", [replay_file, replay_stream])
@pytest.mark.parametrize("prefix", ["", "_"])
def test_every_logged_form_is_applied_and_may_be_repeated(replay: Replay, prefix: str) -> None:
    def run(*lines: str) -> None:
        replay(server, encode("MULTI", *(prefix + line for line in lines), "EXEC"))
        revision = get_revision(server)
        replay(server, encode(prefix + lines[-1]))
        assert get_revision(server) == revision

    with LocalServer() as server:
        replay(server, encode("HSET boat:1 kind canoe length 4"))
        run(CREATE, "FT._CREATEIFNX boats SCHEMA other TEXT")
        run("FT._ALIASADDIFNX ships boats", "ft.aliasupdate old boats", "FT._ALIASDELIFX old")
        run("FT._ALTERIFNX ships SKIPINITIALSCAN SCHEMA ADD length AS meters NUMERIC")
        run("FT.SYNUPDATE ships g1 Canoe kayak", "FT.SYNUPDATE boats g2 SKIPINITIALSCAN kayak")
        run("FT.DICTADD slang yak tub", "FT.DICTDEL slang tub")
        entries = get_entries(server)
        assert [name for name in entries if name.startswith(b"alias:")] == [b"alias:ships"]
        synonyms = {b"canoe": [b"g1"], b"kayak": [b"g1", b"g2"]}
        assert WordTable(entries, b"synonyms:boats").read() == synonyms
        assert WordTable(entries, b"dictionary:slang").read() == {b"yak": []}
        query = "@kind:{canoe} @meters:[4 4]"
        assert server.connect()("FT.SEARCH", "ships", query, "NOCONTENT") == [1, b"boat:1"]
        run("FT.DICTDEL slang yak", "FT._DROPINDEXIFX ships _FORCEKEEPDOCS")
        assert not get_entries(server)
        assert server.connect()("EXISTS", "boat:1") == 1


def test_an_index_arrives_with_a_slot_migration() -> None:
    saved = encode_fields(make_index(b"boats", 26, KIND, aliases=[b"ships"]))
    with LocalServer() as server:
        replay_stream(server, encode_request([b"_FT._RESTOREIFNX", b"SCHEMA", b"26", saved]))
        assert list(get_entries(server)) == [b"index:boats", b"alias:ships"]


def test_a_replica_logs_a_revision_that_does_not_depend_on_its_clock() -> None:
    with LocalServer() as first, LocalServer(seed=1) as second:
        second.advance(1000)
        log = follow_log(first)
        for server in (first, second):
            replay_stream(server, encode(CREATE))
        assert read_log(log) == [[b"ECHO", b"sentrio-modules:" + get_revision(second).encode()]]


def test_clients_cannot_call_the_logged_forms() -> None:
    with LocalServer() as server:
        assert "unknown command" in repr(server.connect()(*CREATE.split()))


@pytest.mark.parametrize(
    ("line", "is_skippable"),
    [
        ("TOPK.ADD trends tea", True),
        ("VADD points VALUES 1 0 origin", True),
        ("_FT._CREATEIFNX brief TEMPORARY 5 SCHEMA kind TAG", True),
        ("_FT._ALIASADDIFNX short brief", True),
        ("_FT._RESTOREIFNX SCHEMA 26 \x05", True),
        ("FT._DROPINDEXIFX boats DD", True),
        ("NEWSET key value", False),
        ("JSON.SET key $ {", False),
    ],
)
@pytest.mark.parametrize("skip", ["no", "yes"])
def test_a_replica_fails_unless_it_may_skip(line: str, is_skippable: bool, skip: str) -> None:
    failures = []
    options = ("--skip-unsupported-data", skip, "--propagation-error-behavior", "ignore")
    with LocalServer(*options) as server:
        session = server.engine.open_session()
        session.from_master = True
        StreamExecutor(
            server.engine, session, lambda _: None, lambda: failures.append(1), lambda _: False
        ).apply(encode(CREATE, "MULTI", line, "SET after 1", "EXEC"))
        assert len(failures) == (0 if is_skippable and skip == "yes" else 1)
        assert list(get_entries(server)) == [b"index:boats"]
        assert server.connect()("GET", "after") == b"1"


def test_module_dump_and_restore_copy_the_definitions() -> None:
    with LocalServer() as source, LocalServer() as target:
        replay_stream(source, encode(CREATE, "FT._ALIASADDIFNX ships boats"))
        payload = source.connect()("MODULE", "DUMP")
        assert isinstance(payload, bytes)
        target.connect()("MODULE", "RESTORE", payload)
        assert list(get_entries(target)) == [b"index:boats", b"alias:ships"]
