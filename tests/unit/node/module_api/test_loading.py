"""`loadmodule` and MODULE, with the directives, INFO, timers and observers of a module."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from sentrio.modules import Context, Module, Observer, Server, ShardFunction
from sentrio.node.config import ConfigFileError
from sentrio.node.config.rewriting import rewrite_text
from tests.support.clients.wire import OK, Error
from tests.support.engine.inprocess import LocalServer, follow_log, read_log
from tests.support.samples.modules import EXAMPLES, LIMITER, TALLY, finish_tasks, serve

CARTS = str(EXAMPLES / "carts.py")
ENABLED = ("--enable-module-command", "yes")


def test_loading_is_off_by_default() -> None:
    with LocalServer("--enable-debug-command", "yes") as server:
        client = server.connect()
        for subcommand in ("LOAD", "LOADEX", "UNLOAD"):
            assert "MODULE command not allowed" in repr(client("MODULE", subcommand, LIMITER))


def test_load_and_unload() -> None:
    with LocalServer(*ENABLED) as server:
        client, queuing = server.connect(), server.connect()
        reports = ("MODULE LIST", "HELLO", "INFO", "COMMAND", "COMMAND DOCS", "ACL CAT")

        def find_mentions() -> set[bool]:
            return {"limiter" in repr(client(*words.split())) for words in reports}

        assert find_mentions() == {False}
        assert client("MODULE", "LOAD", LIMITER, "a b") == OK
        assert find_mentions() == {True}
        assert f'loadmodule "{LIMITER}" "a b"' in rewrite_text(server.config, b"").decode()
        assert isinstance(client("MODULE", "LOAD", LIMITER), Error)
        queuing("MULTI")
        queuing("LIMITER.ALLOW", "k", 1)
        assert client("MODULE", "UNLOAD", "limiter") == OK
        assert find_mentions() == {False}
        assert "unknown command" in repr(queuing("EXEC"))
        assert b"loadmodule" not in rewrite_text(server.config, b"loadmodule limiter.py")


def test_existing_rules_cover_a_new_module() -> None:
    with LocalServer(*ENABLED) as server:
        admin, reader = server.connect(), server.connect()
        admin("ACL", "SETUSER", "reader", "on", "nopass", "~*", "+@all", "-@write")
        reader("AUTH", "reader", "")
        assert admin("MODULE", "LOAD", TALLY) == OK
        assert reader("TALLY.TOP", "k") == []
        assert "NOPERM" in repr(reader("TALLY.ADD", "k", "tea"))


def test_modules_that_cannot_be_unloaded() -> None:
    file = f"user ada +@limiter\nloadmodule {LIMITER}\nloadmodule {TALLY}".encode()
    reasons = {"x": "no such", "tally": "data types", "limiter": "ACL user", "search": "can't be"}
    with LocalServer(*ENABLED, file=file) as server:
        for name, reason in reasons.items():
            assert reason in repr(server.connect()("MODULE", "UNLOAD", name))


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("del module", "declares no module"),
        ("1 / 0", r"ZeroDivisionError.*bad.py, line 3"),
        ("module = Module('bad', version='1.0')", "must be an integer"),
        ("module.command(print)", "needs a name"),
        ("@module.on_load\nasync def start(server): ...", "would never run"),
        ("raise SystemExit", "SystemExit"),
        ("module.command('get')(lambda ctx: 1)", "already has get"),
        ("module.data_type('short', save=bytes, load=bytes)", "use 9 letters"),
        ("module.directive('size', 1, '')", "call it bad.size"),
        ("module.directive('bad.size', 1, ''); module.on_load(lambda s: s.arguments[0])", "Index"),
    ],
)
def test_a_faulty_module_leaves_no_trace(tmp_path: Path, code: str, error: str) -> None:
    path = tmp_path / "bad.py"
    path.write_text(f"from sentrio.modules import Module\nmodule = Module('bad')\n{code}")
    with pytest.raises(ConfigFileError, match=error):
        LocalServer("--loadmodule", str(path))
    with LocalServer(*ENABLED) as server:
        client = server.connect()
        before = client("MODULE", "LIST"), client("CONFIG", "GET", "*")
        assert "Error loading the extension" in repr(client("MODULE", "LOAD", str(path)))
        assert (client("MODULE", "LIST"), client("CONFIG", "GET", "*")) == before


def test_a_module_for_redis_is_refused() -> None:
    with pytest.raises(ConfigFileError, match=r"(?s)at line 2.*not Redis's shared libraries"):
        LocalServer(file=b"hz 20\nloadmodule /redisbloom.so")


def test_a_package_by_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(EXAMPLES)
    with LocalServer("--loadmodule", "limiter") as server:
        assert server.connect()("LIMITER.ALLOW", "k", 1) == 1


def test_directives() -> None:
    with LocalServer("--carts.prefix", "a:", "--loadmodule", CARTS, *ENABLED) as server:
        client = server.connect()
        assert client("CONFIG", "GET", "carts.*") == [b"carts.prefix", b"a:"]
        client("MODULE", "UNLOAD", "carts")
        assert client("CONFIG", "GET", "carts.*") == []
        assert isinstance(client("MODULE", "LOADEX", CARTS, "CONFIG", "maxmemory", 1), Error)
        assert client("MODULE", "LOADEX", CARTS, "CONFIG", "carts.prefix", "b:", "ARGS", 1) == OK
        assert client("CONFIG", "GET", "carts.*") == [b"carts.prefix", b"b:"]
    with pytest.raises(ConfigFileError, match="No loaded module has this directive"):
        LocalServer("--loadmodule", CARTS, "--carts.prefx", "a:")


def test_an_observer_and_a_section_of_info() -> None:
    with LocalServer("--loadmodule", CARTS, *ENABLED) as server:
        client = server.connect()
        for key in ("cart:1", "other"):
            client("SET", key, "lamp", "PX", 10)
            server.advance(1)
            client("GET", key)
        for section in ("carts", "carts_stats", "modules", "everything"):
            assert server.info(section)["carts_abandoned"] == "1"
        assert "carts_abandoned" not in server.info("all")
        client("MODULE", "UNLOAD", "carts")
        assert not server.keyspace.notify_flags


def test_a_timer_writes_only_when_a_client_could() -> None:
    module = Module("clock")

    @module.on_load
    def start(server: Server) -> None:
        server.every(1, lambda ctx: ctx.call("INCR", "ticks"), write=True)

    with serve(module, *ENABLED) as server:
        client, log = server.connect(), follow_log(server)
        for stop, resume in (
            ("CLIENT PAUSE 100000 WRITE", "CLIENT UNPAUSE"),
            ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"),
            ("REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"),
            ("MODULE UNLOAD clock", "PING"),
        ):
            server.advance(1)
            assert read_log(log) == [[b"INCR", b"ticks"]]
            assert client(*stop.split()) == OK
            server.advance(1)
            client(*resume.split())
            assert read_log(log) == []


@pytest.mark.provokes_bug
def test_faults_in_callbacks_fail_no_command() -> None:
    module = Module("faulty")
    module.info("stats")(lambda server: {"ratio": 1 / 0})

    class Faulty(Observer):
        def key_changed(self, db: int, key: bytes) -> None:
            raise KeyError(key)

    def work(server: Server) -> Iterator[None]:
        yield
        server.set_memory(1_000_000)
        raise KeyError

    @module.on_load
    def start(server: Server) -> None:
        server.observe(Faulty())
        server.spawn(work(server))

    with serve(module) as server:
        assert server.connect()("SET", "k", "v") == OK
        finish_tasks(server)
        assert int(server.info("everything")["used_memory_dataset"]) >= 1_000_000
        assert server.engine.statistics.unexpected == 3


def test_a_shard_function_can_get_its_body_after_its_callers_but_only_once() -> None:
    module = Module("echo")
    echo = ShardFunction("echo", unchanged_since=1)

    @module.command("echo.all")
    async def echo_all(ctx: Context, word: bytes) -> list[bytes]:
        return await ctx.gather(echo, word)

    body = module.implement(echo)(lambda ctx, request: request)
    with pytest.raises(ValueError, match="echo is declared twice"):
        module.implement(echo)(body)
    with serve(module) as server:
        assert server.connect()("ECHO.ALL", "hi") == [b"hi"]


def test_a_node_imports_only_the_declarations_of_bundled_modules() -> None:
    code = "import sys, sentrio.programs; print(*sys.modules)"
    names = subprocess.check_output([sys.executable, "-P", "-c", code], text=True).split()
    assert not {"faiss", "msgspec", "numpy", "orjson", "pyroaring", "Stemmer"} & set(names)
    bundled = {name.rpartition(".")[2] for name in names if ".node.modules." in name}
    modules = {"json", "probabilistic", "search", "timeseries"}
    files = {"declaration", "defaults", "deferred", "registration", "shard_functions"}
    assert bundled == modules | files
