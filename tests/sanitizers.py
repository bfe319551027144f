"""Runs tests or the fuzzer with C extensions that are built with AddressSanitizer and UBSan.

This is what `./run sanitize` and `./run fuzz` call. It copies the package to `build/sanitized` and
builds the extensions there with clang, so the installed Sentrio stays as it is. Python itself is
not instrumented: the sanitizers' runtime is preloaded into it.
"""

from __future__ import annotations

import hashlib
import os
import platform
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NoReturn

from tests.installation import ROOT

FOLDER: Final = ROOT / "build" / "sanitized"
# fuzzer-no-link adds the counters that guide the fuzzer. The tests ignore them.
FLAGS: Final = "-fsanitize=address,undefined,fuzzer-no-link -fno-omit-frame-pointer -g -UNDEBUG"
ENVIRONMENT: Final = {
    "PYTHONPATH": f"{FOLDER}{os.pathsep}{ROOT}",
    # Python's own allocator would hide the bounds of small objects.
    "PYTHONMALLOC": "malloc",
    "ASAN_OPTIONS": (
        # Python does not free everything when it exits. Aborting lets it print its stack, too.
        "detect_leaks=0 abort_on_error=1 allocator_may_return_null=1 "
        # With Python's many small objects, the defaults take much time and memory.
        "quarantine_size_mb=16 malloc_context_size=5"
    ),
    "UBSAN_OPTIONS": "halt_on_error=1:abort_on_error=1",
}
TESTS: Final = (
    "tests/unit",
    "tests/differential/test_lua_libraries.py",
    "tests/integration/test_hostile_bytes.py",
    # The tests of the C code itself, and those of the commands and sockets that depend on it.
    "-k",
    "(needs_c or test_hostile_bytes or _commands.py) and not (slow or test_commands.py)",
)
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


def build() -> None:
    """Copy the package, and build its extensions if their sources have changed."""
    package, stamp = FOLDER / "sentrio", FOLDER / "stamp"
    sources = sorted([ROOT / "setup.py", *ROOT.glob("node/native/**/*.[ch]")])
    wanted = hashlib.sha1(b"".join(map(Path.read_bytes, sources))).hexdigest() + FLAGS + sys.version
    is_built = stamp.exists() and stamp.read_text() == wanted
    if not is_built:
        shutil.rmtree(FOLDER, ignore_errors=True)
    for path in package.rglob("*.py"):  # the checkout may no longer have it
        path.unlink()
    built = shutil.ignore_patterns("*.so", "__pycache__", "uncompiled.txt")
    shutil.copytree(ROOT / "sentrio", package, ignore=built, dirs_exist_ok=True)
    if is_built:
        return
    print("Building the C extensions with the sanitizers", flush=True)
    for name in ("setup.py", "pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, FOLDER)
    compiler = {"CC": "clang", "LDSHARED": "clang -shared", "CFLAGS": FLAGS}
    subprocess.run(
        [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"],
        cwd=FOLDER,
        env={**os.environ, **compiler, "SENTRIO_COMPILE": "1"},
        check=True,
    )
    stamp.write_text(wanted)


def main(command: str, *arguments: str) -> NoReturn:
    """Become pytest if ``command`` is `sanitize`, and the fuzzer if it is `fuzz`."""
    os.environ.pop("SENTRIO_PURE", None)
    runtime = find_runtime()
    if command == "fuzz":
        runtime = find_fuzzing_runtime()
        program = ["-m", "tests.fuzz", *arguments]
    else:
        # The sanitizers write their report to the descriptor, which pytest must not capture.
        program = ["-m", "pytest", "--capture=sys", f"-n{os.cpu_count()}", *(arguments or TESTS)]
    build()
    variables = {**os.environ, **ENVIRONMENT, "LD_PRELOAD": str(runtime)}
    os.execve(sys.executable, [sys.executable, "-P", *program], variables)


if __name__ == "__main__":
    main(*sys.argv[1:])
