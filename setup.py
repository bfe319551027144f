"""Builds the C extensions, and compiles the synchronous core with mypyc.

The package's metadata is in pyproject.toml. What is built depends on the installation:

- A regular installation builds both.
- An editable installation builds only the C extensions, so that changes to Python code take effect
  at once.
- Without a C compiler, nothing is built. pip hides the warnings of a build, so the reason is
  installed for the program to show (`sentrio/node/system/compilation.py`). ``SENTRIO_COMPILE=1``
  makes a missing compiler an error.
- ``SENTRIO_PURE=1`` builds nothing.

If there is a compiler and the build fails, so does the installation.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sysconfig
from collections.abc import Iterable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from multiprocessing import get_context
from pathlib import Path

from setuptools import Distribution, Extension, setup
from setuptools.command.build_ext import build_ext

CORE = [
    "sentrio/cluster/machine/checking.py",
    "sentrio/cluster/machine/completions.py",
    "sentrio/cluster/machine/message.py",
    "sentrio/cluster/machine/slots.py",
    "sentrio/cluster/machine/state.py",
    "sentrio/cluster/machine/transactions/*.py",
    "sentrio/cluster/mode/commands/topology.py",
    "sentrio/cluster/mode/endpoints.py",
    "sentrio/cluster/mode/description.py",
    "sentrio/cluster/mode/node_view.py",
    "sentrio/cluster/mode/restrictions.py",
    "sentrio/cluster/mode/routing.py",
    "sentrio/cluster/mode/slot_keys.py",
    "sentrio/cluster/mode/slot_stats.py",
    "sentrio/cluster/mode/transactions/*.py",
    "sentrio/cluster/operator/tool/backup/batching.py",
    "sentrio/cluster/router/call.py",
    "sentrio/cluster/router/client.py",
    "sentrio/cluster/router/encoded.py",
    "sentrio/cluster/router/execution/*.py",
    "sentrio/cluster/router/planning/*.py",
    "sentrio/cluster/router/sessions/blocking/arguments.py",
    "sentrio/cluster/router/sessions/blocking/private_pools.py",
    "sentrio/cluster/router/sessions/blocking/queues.py",
    "sentrio/cluster/router/sessions/blocking/routing.py",
    "sentrio/cluster/router/sessions/blocking/waiter.py",
    "sentrio/cluster/router/sessions/cross_slot.py",
    "sentrio/cluster/router/sessions/guard.py",
    "sentrio/cluster/router/sessions/transactions.py",
    "sentrio/cluster/router/upstream/connection.py",
    "sentrio/cluster/router/upstream/dispatcher.py",
    "sentrio/cluster/router/upstream/errors.py",
    "sentrio/cluster/router/upstream/identity.py",
    "sentrio/cluster/router/upstream/node.py",
    "sentrio/cluster/router/upstream/overtaking.py",
    "sentrio/cluster/router/upstream/pool.py",
    "sentrio/cluster/router/upstream/request.py",
    "sentrio/cluster/router/upstream/sequence.py",
    "sentrio/node/acl/*.py",
    "sentrio/node/client/lines.py",
    "sentrio/node/client/topology.py",
    "sentrio/node/engine/admission.py",
    "sentrio/node/engine/arguments.py",
    "sentrio/node/engine/blocking.py",
    "sentrio/node/engine/client_stats.py",
    "sentrio/node/engine/command.py",
    "sentrio/node/engine/command_log.py",
    "sentrio/node/engine/command_table.py",
    "sentrio/node/engine/cursor.py",
    "sentrio/node/engine/engine.py",
    "sentrio/node/engine/guards.py",
    "sentrio/node/engine/information.py",
    "sentrio/node/engine/meter.py",
    "sentrio/node/engine/observers.py",
    "sentrio/node/engine/offloading.py",
    "sentrio/node/engine/options.py",
    "sentrio/node/engine/output_limits.py",
    "sentrio/node/engine/promises.py",
    "sentrio/node/engine/propagation.py",
    "sentrio/node/engine/proxies.py",
    "sentrio/node/engine/recording.py",
    "sentrio/node/engine/reply_marks.py",
    "sentrio/node/engine/session.py",
    "sentrio/node/engine/session_parts.py",
    "sentrio/node/engine/statistics.py",
    "sentrio/node/engine/suspension.py",
    "sentrio/node/engine/tentative.py",
    "sentrio/node/engine/tracker.py",
    "sentrio/node/engine/transaction.py",
    "sentrio/node/engine/undo.py",
    "sentrio/node/keyspace/*.py",
    "sentrio/node/lua/conversion.py",
    "sentrio/node/migration/key_transfer.py",
    "sentrio/node/module_api/changes.py",
    "sentrio/node/module_api/context.py",
    "sentrio/node/module_api/database_view.py",
    "sentrio/node/module_api/handler.py",
    "sentrio/node/module_api/invocation.py",
    "sentrio/node/module_api/parser.py",
    "sentrio/node/module_api/replies.py",
    "sentrio/node/module_api/value_type.py",
    "sentrio/node/modules/json/document.py",
    "sentrio/node/modules/json/path/evaluation.py",
    "sentrio/node/modules/json/path/filters.py",
    "sentrio/node/modules/json/path/query.py",
    "sentrio/node/modules/json/path/selectors.py",
    "sentrio/node/modules/json/scanner.py",
    "sentrio/node/modules/json/text.py",
    "sentrio/node/modules/json/tree.py",
    "sentrio/node/modules/search/budget.py",
    "sentrio/node/modules/search/deadlines.py",
    "sentrio/node/modules/search/fields/*.py",
    "sentrio/node/modules/search/index.py",
    "sentrio/node/modules/search/indexer.py",
    "sentrio/node/modules/search/query/cache.py",
    "sentrio/node/modules/search/query/conditions.py",
    "sentrio/node/modules/search/query/lexer.py",
    "sentrio/node/modules/search/query/matching.py",
    "sentrio/node/modules/search/query/nodes.py",
    "sentrio/node/modules/search/query/parser.py",
    "sentrio/node/modules/search/query/scoring.py",
    "sentrio/node/modules/search/query/terms.py",
    "sentrio/node/modules/search/searching/page.py",
    "sentrio/node/modules/search/searching/ranking.py",
    "sentrio/node/modules/search/searching/reply.py",
    "sentrio/node/modules/search/source.py",
    "sentrio/node/modules/search/words.py",
    "sentrio/node/persistence/aof_checksums.py",
    "sentrio/node/persistence/aof_parser.py",
    "sentrio/node/persistence/aof_replay.py",
    "sentrio/node/persistence/aof_writer.py",
    "sentrio/node/persistence/dataset.py",
    "sentrio/node/persistence/dump.py",
    "sentrio/node/persistence/key_writer.py",
    "sentrio/node/protocol/*.py",
    "sentrio/node/rdb/*.py",
    "sentrio/node/replication/backlog.py",
    "sentrio/node/replication/executor.py",
    "sentrio/node/replication/feed.py",
    "sentrio/node/replication/history.py",
    "sentrio/node/replication/master_reader.py",
    "sentrio/node/replication/replica.py",
    "sentrio/node/replication/role.py",
    "sentrio/node/replication/stream.py",
    "sentrio/node/replication/sync/machine/codec.py",
    "sentrio/node/replication/sync/machine/commit.py",
    "sentrio/node/replication/sync/replies.py",
    "sentrio/node/scripting/functions.py",
    "sentrio/node/scripting/runner.py",
    "sentrio/node/scripting/shard_view.py",
    "sentrio/node/scripting/scripts.py",
    "sentrio/node/server/barriers.py",
    "sentrio/node/server/confirmer.py",
    "sentrio/node/server/connection.py",
    "sentrio/node/server/hub.py",
    "sentrio/node/server/read_handlers.py",
    "sentrio/node/server/limits.py",
    "sentrio/node/services/clients/connection.py",
    "sentrio/node/services/clients/description.py",
    "sentrio/node/services/diagnostics/core_stats.py",
    "sentrio/node/services/diagnostics/key_costs.py",
    "sentrio/node/services/diagnostics/statistics.py",
    "sentrio/node/services/keys/commands.py",
    "sentrio/node/services/keys/expiry_commands.py",
    "sentrio/node/services/keys/sort.py",
    "sentrio/node/services/memory/candidates.py",
    "sentrio/node/services/memory/eviction.py",
    "sentrio/node/services/pubsub.py",
    "sentrio/node/services/tracking/invalidations.py",
    "sentrio/node/services/tracking/tracked_keys.py",
    "sentrio/node/services/tracking/tracked_prefixes.py",
    "sentrio/node/services/transactions.py",
    "sentrio/node/structures/*.py",
    "sentrio/node/system/tls_wire.py",
    "sentrio/node/types/*/*.py",
    "sentrio/sentinel/machine/*.py",
]
# Exceptions from CORE. A component derives from an interpreted class.
INTERPRETED = ["sentrio/*/*/*/component.py", "sentrio/node/types/*/registration.py"]
# The modules that a profile of a busy server shows. The compiler optimizes them for speed, and
# hardly optimizes the others, which takes half the time.
HOT = (
    "cluster/machine/transactions/",
    "cluster/mode/routing",
    "cluster/mode/transactions/",
    "cluster/router/",
    "node/acl/selector",
    "node/acl/user",
    "node/engine/admission",
    "node/engine/command_log",
    "node/engine/cursor",
    "node/engine/engine",
    "node/engine/guards",
    "node/engine/observers",
    "node/engine/offloading",
    "node/engine/output_limits",
    "node/engine/promises",
    "node/engine/propagation",
    "node/engine/recording",
    "node/engine/reply_marks",
    "node/keyspace/",
    "node/module_api/",
    "node/protocol/number",
    "node/protocol/replies",
    "node/protocol/resp",
    "node/server/barriers",
    "node/server/connection",
    "node/server/hub",
    "node/services/tracking/invalidations",
    "node/services/tracking/tracked_keys",
    "node/structures/collection",
    "node/structures/elements",
    "node/structures/listpack",
    "node/structures/table",
    "node/system/tls_wire",
    "node/types/hash/value",
    "node/types/list/elements",
    "node/types/list/value",
    "node/types/set/value",
    "node/types/stream/entry_block",
    "node/types/string/hyperloglog.",
    "node/types/zset/geohash",
    "node/types/zset/large_scores",
    "node/types/zset/value",
)
# Loops over single bytes or numbers. Compiled alone and with all optimizations, they are twice as
# fast. Their `i64` arithmetic wraps around.
KERNELS = ("node/modules/json/scanner", "node/modules/search/fields/columns")
# The other modules of common commands. They get enough optimization to inline Python's macros.
WARM = (
    "cluster/mode/routing",
    "cluster/mode/slot_keys",
    "cluster/operator/tool/backup/",
    "node/engine/",
    "node/lua/",
    "node/modules/",
    "node/replication/backlog",
    "node/replication/feed",
    "node/scripting/",
    "node/services/keys/",
    "node/services/memory/",
    "node/services/transactions",
    "node/structures/",
    "node/types/",
)
# Calls need no detour through a table: neither those between modules, whose functions no other
# library can see, nor those to Python.
DIRECT_CALLS = ["-fvisibility=hidden", "-fno-plt"]
# The functions of Python's API that core/calls.c replaces.
SHORTCUTS = [
    "-DPyObject_GetAttr=calls_get_attribute",
    "-DPyObject_Vectorcall=calls_call",
    "-DPyObject_VectorcallMethod=calls_call_method",
]
NATIVE = Path("sentrio/node/native")
COMMON = [
    *("-w", *DIRECT_CALLS, *SHORTCUTS, "-fno-asynchronous-unwind-tables"),
    *(f"-I{NATIVE}", "-include", "core/trashcan.h"),
    "-ffp-contract=off",  # Distances must equal those of the interpreter on every processor.
]
FAST = [*COMMON, "-O2"]
# Partial redundancies are rare in code that mypyc writes, and looking for them takes long. Clang
# refuses these options.
FAST_GCC = [*FAST, "-fno-tree-pre", "-fno-gcse"]
MODERATE = [*COMMON, "-O1"]
QUICK = [*COMMON, "-Og"]
LIBRARY = "sentrio__mypyc"
# Says why nothing was compiled, in the installed package.
REASON = "sentrio/node/system/uncompiled.txt"


def core_modules() -> list[str]:
    """Return the files to compile."""
    found = {path for pattern in CORE for path in Path().glob(pattern) if path.stem != "__init__"}
    return sorted(str(path) for path in found if not any(map(path.match, INTERPRETED)))


def find_compiler() -> list[str]:
    """Return the command of the C compiler that setuptools uses."""
    return shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")


def require_compiler() -> None:
    """Raise OSError unless a file that includes Python.h can be compiled.

    mypyc needs most of a minute before it calls the compiler.
    """
    compiler = find_compiler()
    headers = {sysconfig.get_path("include"), sysconfig.get_path("platinclude")}
    options = [*(f"-I{folder}" for folder in headers), "-fsyntax-only", "-x", "c", "-"]
    try:
        done = subprocess.run(
            [*compiler, *options],
            input="#include <Python.h>\n",
            capture_output=True,
            text=True,
            check=False,
        )
    except FileNotFoundError:
        raise OSError(f"{compiler[0]} was not found") from None
    if done.returncode:
        fault = done.stderr.partition("error: ")[2].partition("\n")[0]
        raise OSError(fault or f"{compiler[0]} does not work")


def join_shims(sources: list[str]) -> str:
    """Join the C files that initialize one module each, and return the path of the result.

    mypyc makes an extension of each of them. `sentrio/__init__.py` finds the modules in one. There,
    each function is named after its module's whole path, since base names are not unique.
    """
    path = Path("build/modules.c")
    lines = []
    for source in sources:
        shim = Path(source).relative_to(path.parent)
        name = "___".join(shim.with_suffix("").parts)
        lines += [
            f"#define PyInit_{shim.stem} PyInit_{name}",
            f"#define PyInit___init__ unused_{name}",  # each file has one, for an old compiler
            f'#include "{shim}"',
            "#undef PyInit___init__",
            f"#undef PyInit_{shim.stem}",
        ]
    path.write_text("\n".join([*lines, ""]))
    return str(path)


def write_includes(name: str, sources: Iterable[Path]) -> str:
    """Write a C file that only includes these, and return its path."""
    path = Path(f"build/{name}.c")
    path.parent.mkdir(exist_ok=True)
    path.write_text("".join(f'#include "{source.absolute()}"\n' for source in sources))
    return str(path)


def bundle(sources: list[str], name: str) -> list[str]:
    """Write C files that include these, and return their paths.

    All of them include the same headers, which would take a tenth of the compilation. Four files
    for each processor keep all busy until the end, and need 300 MB of memory each.
    """
    sizes = {source: Path(source).stat().st_size for source in sources}
    bundles: list[list[str]] = [[] for _ in range(4 * (os.cpu_count() or 1))]
    for source in sorted(sources, key=sizes.__getitem__, reverse=True):
        min(bundles, key=lambda held: sum(map(sizes.__getitem__, held))).append(source)
    return [
        write_includes(f"{name}_{number}", map(Path, included))
        for number, included in enumerate(filter(None, bundles))
    ]


def find_units(source: Path) -> list[Path]:
    """Return a C file and those whose headers it includes, directly or indirectly."""
    files = [source]
    for path in files:  # grows meanwhile
        for name in re.findall(r'^#include "(.+)"', path.read_text(), re.MULTILINE):
            unit = (NATIVE / name, (NATIVE / name).with_suffix(".c"))
            files += [each for each in unit if each.exists() and each not in files]
    return [path for path in files if path.suffix == ".c"]


def own_extensions() -> list[Extension]:
    """Return the extensions that are written in C: one for each C file at the top of NATIVE.

    Each is compiled as a single translation unit. So calls between its units are inlined without
    link-time optimization, which not every toolchain has, and Python.h is parsed only once.
    """
    options = [*DIRECT_CALLS]
    if "-UNDEBUG" not in os.environ.get("CFLAGS", ""):
        options.append("-DNDEBUG")  # Python's own flags may lack it, and CFLAGS replaces them.
    return [
        Extension(
            f"sentrio.node.native.{source.stem}",
            [write_includes(f"native_{source.stem}", find_units(source))],
            include_dirs=[str(NATIVE)],
            extra_compile_args=options,
        )
        for source in sorted(NATIVE.glob("*.c"))
    ]


class CoreDistribution(Distribution):
    """A distribution with extensions, even though they are known only when they are built."""

    def has_ext_modules(self) -> bool:
        return True


class ParallelBuild(build_ext):
    """Compiles on all cores. setuptools compiles an extension's files one after the other."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = os.cpu_count()
        self.force = True  # setuptools cannot see which files the sources include.

    def build_extension(self, ext: Extension) -> None:
        """Compile the files of the core in bundles, and the others separately."""

        def compile_one(job: tuple[str, list[str]]) -> list[str]:
            source, options = job
            return self.compiler.compile(
                [source],
                output_dir=self.build_temp,
                include_dirs=ext.include_dirs,
                extra_postargs=[*ext.extra_compile_args, *options],
                depends=ext.depends,
            )

        jobs = [(source, ["-O3"]) for source in ext.sources]
        if ext.name == LIBRARY:
            kernels, hot, warm, cold = [], [], [], []
            for source in ext.sources:
                # mypyc writes node/engine/engine.py to __native_sentrio___node___engine___engine.c.
                # The other files are its runtime library, which is hot.
                _, is_module, name = source.replace("___", "/").partition("__native_sentrio/")
                if name.startswith(KERNELS):
                    kernels.append(source)
                    continue
                is_hot = not is_module or name.startswith(HOT)
                (hot if is_hot else warm if name.startswith(WARM) else cold).append(source)
            macros = subprocess.check_output([*find_compiler(), "-dM", "-E", "-x", "c", os.devnull])
            fast = FAST if b"__clang__" in macros else FAST_GCC
            jobs = [(path, fast) for path in bundle(hot, "hot")]
            jobs += [(path, [*COMMON, "-O3", "-fwrapv"]) for path in kernels]
            jobs += [(path, MODERATE) for path in bundle(warm, "warm")]
            jobs += [(path, QUICK) for path in bundle(cold, "cold")]
            jobs.append((str(NATIVE / "core/calls.c"), [*DIRECT_CALLS, f"-I{NATIVE}", "-O2"]))
        with ThreadPoolExecutor(os.cpu_count()) as pool:
            for objects in pool.map(compile_one, jobs):
                ext.extra_objects += objects
        ext.sources = []
        super().build_extension(ext)


class BuildCore(build_ext):
    """Builds everything that the installation needs, or nothing."""

    def run(self) -> None:
        target = Path("." if self.inplace else self.build_lib)
        reason = target / REASON
        # Left by an earlier build.
        suffix = sysconfig.get_config_var("EXT_SUFFIX")
        for path in (reason, target / (LIBRARY + suffix), *target.glob(f"sentrio/*/*/*{suffix}")):
            path.unlink(missing_ok=True)
        if os.environ.get("SENTRIO_PURE") == "1":
            return
        try:
            require_compiler()
        except OSError as error:
            if os.environ.get("SENTRIO_COMPILE") == "1":
                raise
            self.warn(f"Sentrio is not compiled, so it is 3 to 5 times slower: {error}")
            reason.parent.mkdir(parents=True, exist_ok=True)
            reason.write_text(f"{error}\n")
            return
        try:
            if self.inplace:
                self._build(own_extensions())
            else:
                self._compile()
        except (Exception, SystemExit):  # mypyc exits on type errors
            self.warn("the build failed. SENTRIO_PURE=1 installs the slower Python code instead.")
            raise

    def _compile(self) -> None:
        from mypyc.build import mypycify

        # `pip install -v` shows this, and then each call of the compiler.
        print("Checking the types of the core and translating it to C", flush=True)
        written = own_extensions()
        # A process of its own ends without freeing mypy's memory, which would take seconds.
        with ProcessPoolExecutor(1, get_context("fork")) as pool:
            translating = pool.submit(
                mypycify,
                # The build may lack trio and the other dependencies, which are then untyped. So
                # errors in the interpreted modules that the core imports must not count.
                ["--strict", "--follow-imports=silent", *core_modules()],
                debug_level="0",
                multi_file=True,  # one C file for each module, which are bundled later
                group_name="sentrio",
            )
            self._build(written)  # on the other processor
            library, *shims = translating.result()
        library.sources.append(join_shims([shim.sources[0] for shim in shims]))
        self._build([library])
        self.distribution.ext_modules = [library, *written]

    def _build(self, extensions: list[Extension]) -> None:
        # A new command, which finds the extensions in the distribution from the start.
        self.distribution.ext_modules = extensions
        command = ParallelBuild(self.distribution)
        command.inplace = self.inplace
        command.build_lib = self.build_lib
        command.build_temp = self.build_temp
        command.ensure_finalized()
        command.run()


setup(distclass=CoreDistribution, cmdclass={"build_ext": BuildCore})
