"""Builds the C extensions, and compiles the synchronous core with mypyc.

The package's metadata is in pyproject.toml. What is built depends on the installation:

- A regular installation builds both.
- An editable installation builds only the C extensions, so that changes to Python code take effect
  at once. So does ``SENTRIO_COMPILE=0``, with which `./run` starts without waiting for mypyc.
- Without a C compiler, nothing is built. pip hides the warnings of a build, so the reason is
  installed for the program to show (`sentrio/node/system/compilation.py`). ``SENTRIO_COMPILE=1``
  makes a missing compiler an error.
- ``SENTRIO_PURE=1`` builds nothing.

If there is a compiler and the build fails, so does the installation.

mypyc compiles the modules that have the line ``# Compiled by mypyc.`` below their docstring. The C
compiler optimizes them with -O1, unless the line names a level: ``# Compiled by mypyc with -O2.``
docs/internals/building.md says when to use which.
"""

from __future__ import annotations

import os
import re
import shlex
import site
import subprocess
import sysconfig
from collections.abc import Iterable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from multiprocessing import get_context
from pathlib import Path

from setuptools import Distribution, Extension, setup
from setuptools.command.build_ext import build_ext

MARKER = re.compile(r"^# Compiled by mypyc(.*)$", re.MULTILINE)
LEVELS = {".": "-O1", " with -O2.": "-O2", " with -O3.": "-O3"}
# Calls need no detour through a table: neither those between modules, whose functions no other
# library can see, nor those to Python.
DIRECT_CALLS = ["-fvisibility=hidden", "-fno-plt"]
NATIVE = Path("sentrio/node/native")
# The C compiler's options for the code that mypyc writes, without the level.
CORE_OPTIONS = [
    *("-w", *DIRECT_CALLS, "-fno-asynchronous-unwind-tables"),
    "-fwrapv",  # Arithmetic on `i64` must wrap around.
    "-ffp-contract=off",  # Distances must equal those of the interpreter on every processor.
    *(f"-I{NATIVE}", "-include", "core/trashcan.h"),  # See docs/internals/tricks.md.
]
# Partial redundancies are rare in code that mypyc writes, and looking for them takes long. Clang
# refuses these options.
GCC_O2 = ["-fno-tree-pre", "-fno-gcse"]
LIBRARY = "sentrio__mypyc"
# Says why nothing was compiled, in the installed package.
REASON = "sentrio/node/system/uncompiled.txt"


def find_core_modules() -> dict[str, str]:
    """Return the optimization level of each module that mypyc compiles, by the module's path.

    Raises ValueError if a module's marker is malformed.
    """
    levels = {}
    for folder, _, names in os.walk("sentrio", followlinks=True):
        for path in (Path(folder, name) for name in names if name.endswith(".py")):
            marker = MARKER.search(path.read_text(encoding="utf-8"))
            if marker is None:
                continue
            if marker[1] not in LEVELS:
                valid = " or ".join(f"'# Compiled by mypyc{ending}'" for ending in LEVELS)
                raise ValueError(f"{path} has the line {marker[0]!r}. Write {valid}")
            levels[str(path)] = LEVELS[marker[1]]
    return dict(sorted(levels.items()))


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


def plan_core(sources: list[str]) -> list[tuple[str, list[str]]]:
    """Bundle the C files that mypyc has written by level. Return each bundle with its options."""
    levels = find_core_modules()
    groups: dict[str, list[str]] = {"-O2": [], "-O3": [], "-O1": []}  # the slowest to compile first
    for source in sources:
        # mypyc writes sentrio/node/acl/user.py to __native_sentrio___node___acl___user.c. The other
        # files are its runtime library, which every request uses.
        module = Path(source).stem.removeprefix("__native_").replace("___", "/")
        groups[levels.get(f"{module}.py", "-O2")].append(source)
    macros = subprocess.check_output([*find_compiler(), "-dM", "-E", "-x", "c", os.devnull])
    jobs = []
    for level, group in groups.items():
        extra = GCC_O2 if level == "-O2" and b"__clang__" not in macros else []
        jobs += [(path, [*CORE_OPTIONS, level, *extra]) for path in bundle(group, f"core{level}")]
    return jobs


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

        if ext.name == LIBRARY:
            jobs = plan_core(ext.sources)
        else:
            # Beside an interpreted core, -O3 would gain little, and delay the first start.
            is_hurried = os.environ.get("SENTRIO_COMPILE") == "0" and not self.inplace
            options = ["-O2", "-g0"] if is_hurried else ["-O3"]
            jobs = [(source, options) for source in ext.sources]
        with ThreadPoolExecutor(os.cpu_count()) as pool:
            for objects in pool.map(compile_one, jobs):
                ext.extra_objects += objects
        ext.sources = []
        super().build_extension(ext)


def hide_installed_packages() -> None:
    """Limit mypy to the packages on ``sys.path``, so that all isolated builds give the same code.

    mypy also searches the environment in which pip runs. The tests' build would find numpy's types
    there, whereas the image and the released wheels are compiled without them.
    """
    site.PREFIXES.clear()
    site.ENABLE_USER_SITE = False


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
            if self.inplace or os.environ.get("SENTRIO_COMPILE") == "0":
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
        with ProcessPoolExecutor(1, get_context("fork"), hide_installed_packages) as pool:
            translating = pool.submit(
                mypycify,
                # The build may lack trio and the other dependencies, which are then untyped. So
                # errors in the interpreted modules that the core imports must not count.
                ["--strict", "--follow-imports=silent", *find_core_modules()],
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


if __name__ == "__main__":
    setup(distclass=CoreDistribution, cmdclass={"build_ext": BuildCore})
