"""Runs tests or the fuzzer with C extensions that are built with AddressSanitizer and UBSan.

This is what `./run sanitize` and `./run fuzz` call. It copies the package to `build/sanitized` and
builds the extensions there with clang, so the installed Sentrio stays as it is. Python itself is
not instrumented: the sanitizers' runtime is preloaded into it.

`./run sanitize --compiled` tests what is shipped instead: the core as compiled by mypyc, on our own
allocator. That build takes minutes, so only the scheduled run makes it. It has no UBSan, since most
of its C code is generated. In that run, this module is also a pytest plugin.
"""

from __future__ import annotations

import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NoReturn

from tests.support.checkout.installation import ROOT, stale_modules

FOLDER: Final = ROOT / "build" / "sanitized"
# fuzzer-no-link adds the counters that guide the fuzzer. The tests ignore them.
FLAGS: Final = "-fsanitize=address,undefined,fuzzer-no-link -fno-omit-frame-pointer -g -UNDEBUG"
COMPILED_FOLDER: Final = ROOT / "build" / "sanitized-core"
COMPILED_FLAGS: Final = (
    "-O1 -fsanitize=address -fno-omit-frame-pointer -gline-tables-only -UNDEBUG "
    # greenlet swaps the stacks of scripts by copying, so stack checks would report false errors.
    "-mllvm -asan-stack=0"
)
ENVIRONMENT: Final = {
    "ASAN_OPTIONS": (
        # Python does not free everything when it exits. Aborting lets it print its stack, too.
        "detect_leaks=0 abort_on_error=1 allocator_may_return_null=1 "
        # With Python's many small objects, the defaults take much time and memory.
        "quarantine_size_mb=16 malloc_context_size=5"
    ),
    "UBSAN_OPTIONS": "halt_on_error=1:abort_on_error=1",
}
# Collecting tests is slow under the sanitizers, so only the files that can match are named.
TESTS: Final = (
    *(
        str(path.relative_to(ROOT))
        for path in sorted(ROOT.glob("tests/unit/**/test_*.py"))
        if re.search("needs_c|implementation", path.read_text())
    ),
    "tests/differential/test_lua_libraries.py",
    "tests/integration/test_hostile_bytes.py",
    # The tests of the C code, and the tests that send malformed requests to a real server.
    "-k",
    "needs_c or test_hostile_bytes",
)
COMPILED_TESTS: Final = (
    "tests/unit/node/native/test_allocator_poisoning.py",
    "tests/integration/test_hostile_bytes.py",
    # Real servers: every command, moved blocks, forked children, scripts, and the router.
    "tests/differential/test_sequences.py",
    "tests/differential/test_routed_sequences.py",
    "tests/integration/test_defragmentation.py",
    "tests/integration/test_functions.py",
    "tests/integration/test_router.py",
    "tests/integration/test_snapshots.py",
)
BUILT_FILES: Final = shutil.ignore_patterns("*.so", "__pycache__", "uncompiled.txt")
GET_CLANG: Final = "sudo apt install clang libclang-rt-dev"


def find_runtime() -> Path:
    """Return clang's library with both sanitizers. Exit if there is none."""
    if sys.platform != "linux":
        sys.exit("The sanitizers can be preloaded into Python on Linux only.")
    if shutil.which("clang"):
        for name in (f"libclang_rt.asan-{platform.machine()}.so", "libclang_rt.asan.so"):
            answer = subprocess.check_output(["clang", f"-print-file-name={name}"], text=True)
            if (path := Path(answer.strip())).exists():
                return path
    sys.exit(f"The sanitizers need clang and its runtime. To fix: {GET_CLANG}")


def find_fuzzing_runtime() -> Path:
    """Return the library of atheris that adds libFuzzer to these. Exit if there is none."""
    found = find_spec("atheris")
    if found is None or found.origin is None:
        sys.exit("The fuzzer needs atheris, which is available for Linux on x86-64 only.")
    return Path(found.origin).parents[1] / "asan_with_fuzzer.so"


def describe_build(flags: str) -> str:
    """Return a text that changes whenever the C code must be built again."""
    sources = sorted([ROOT / "setup.py", *ROOT.glob("node/native/**/*.[ch]")])
    return hashlib.sha1(b"".join(map(Path.read_bytes, sources))).hexdigest() + flags + sys.version


def run_build(folder: Path, flags: str, arguments: list[str]) -> None:
    """Run Python with these arguments in a folder that has a copy of the package."""
    for name in ("setup.py", "pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    compiler = {"CC": "clang", "LDSHARED": "clang -shared", "CFLAGS": flags}
    variables = {**os.environ, **compiler, "SENTRIO_COMPILE": "1"}
    subprocess.run([sys.executable, *arguments], cwd=folder, env=variables, check=True)


def build() -> None:
    """Copy the package, and build its extensions if their sources have changed."""
    package, stamp = FOLDER / "sentrio", FOLDER / "stamp"
    wanted = describe_build(FLAGS)
    is_built = stamp.exists() and stamp.read_text() == wanted
    if not is_built:
        shutil.rmtree(FOLDER, ignore_errors=True)
    for path in package.rglob("*.py"):  # the checkout may no longer have it
        path.unlink()
    shutil.copytree(ROOT / "sentrio", package, ignore=BUILT_FILES, dirs_exist_ok=True)
    if is_built:
        return
    print("Building the C extensions with the sanitizers", flush=True)
    run_build(FOLDER, FLAGS, ["setup.py", "--quiet", "build_ext", "--inplace"])
    stamp.write_text(wanted)


def build_compiled() -> None:
    """Install a regular build with AddressSanitizer in its own folder, unless it is up to date."""
    stamp = COMPILED_FOLDER / "stamp"
    wanted = describe_build(COMPILED_FLAGS)
    if stamp.exists() and stamp.read_text() == wanted and not stale_modules(COMPILED_FOLDER):
        return
    shutil.rmtree(COMPILED_FOLDER, ignore_errors=True)
    print("Compiling the core with AddressSanitizer", flush=True)
    with tempfile.TemporaryDirectory() as sources:
        for name in ("sentrio", "stubs"):
            shutil.copytree(ROOT / name, Path(sources, name), ignore=BUILT_FILES)
        install = [
            "-m",
            "pip",
            "install",
            "--quiet",
            "--no-deps",
            f"--target={COMPILED_FOLDER}",
            ".",
        ]
        run_build(Path(sources), COMPILED_FLAGS, install)
    stamp.write_text(wanted)


def pytest_configure() -> None:
    """Put the servers inside the test process on our allocator too, or refuse to test."""
    # `./run sanitize` itself must not load an uninstrumented Sentrio, which may not be built.
    import sentrio
    from sentrio.node.system.heap import install_allocator

    assert sentrio.IS_COMPILED
    assert Path(sentrio.__file__).is_relative_to(COMPILED_FOLDER)
    assert install_allocator()


def main(command: str, *arguments: str) -> NoReturn:
    """Become pytest if ``command`` is `sanitize`, and the fuzzer if it is `fuzz`."""
    os.environ.pop("SENTRIO_PURE", None)
    os.environ.pop("PYTHONMALLOC", None)
    variables = {**ENVIRONMENT, "LD_PRELOAD": str(find_runtime())}
    # The sanitizers write their report to the descriptor, which pytest must not capture.
    program = ["-m", "pytest", "--capture=sys", f"-n{os.cpu_count()}"]
    if command == "fuzz":
        variables["LD_PRELOAD"] = str(find_fuzzing_runtime())
        program = ["-m", "tests.fuzz", *arguments]
    elif arguments[:1] == ("--compiled",):
        program += ["-p", "tests.tools.sanitizers", *(arguments[1:] or COMPILED_TESTS)]
    else:
        program += arguments or TESTS
    if arguments[:1] == ("--compiled",):
        build_compiled()
        variables["PYTHONPATH"] = f"{COMPILED_FOLDER}{os.pathsep}{ROOT}"
    else:
        build()
        variables["PYTHONPATH"] = f"{FOLDER}{os.pathsep}{ROOT}"
        # Python's own allocator would hide the bounds of small objects.
        variables["PYTHONMALLOC"] = "malloc"
    os.execve(sys.executable, [sys.executable, "-P", *program], {**os.environ, **variables})


if __name__ == "__main__":
    main(*sys.argv[1:])
