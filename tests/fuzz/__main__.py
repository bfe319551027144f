"""The command line of `./run fuzz`."""

from __future__ import annotations

import gc
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from typing import Final

import atheris
import click

from tests.fuzz import MAX_INPUT_BYTES
from tests.support.checkout.installation import ROOT

FOLDER: Final = ROOT / "build" / "fuzz"
# The Python module whose coverage, with that of its imports, guides each target.
TARGETS: Final = {"resp": "sentrio.node.protocol.resp", "rdb": "sentrio.node.rdb.reader"}


def fuzz(target: str, seconds: int, seed: int) -> None:
    """Run libFuzzer, which ends the process."""
    with atheris.instrument_imports(include=["sentrio"]):
        import_module(TARGETS[target])
    module = import_module(f"tests.fuzz.{target}")
    corpus = FOLDER / target
    corpus.mkdir(parents=True, exist_ok=True)
    for number, data in enumerate(module.make_seeds()):
        (corpus / f"seed-{number}").write_bytes(data)
    options = [f"-max_total_time={seconds}", f"-max_len={MAX_INPUT_BYTES}", "-timeout=60"]
    options += [f"-artifact_prefix={corpus}-", "-detect_leaks=0", "-rss_limit_mb=4096"]
    options.append(f"-seed={seed}")
    options.append("-print_funcs=0")  # looking up the names takes seconds
    gc.freeze()  # or each full collection would visit all modules
    atheris.Setup([sys.argv[0], str(corpus), *options], module.check)
    atheris.Fuzz()


def fuzz_all(seconds: int, seed: int) -> None:
    """Fuzz each target in its own process, with its output in a log. Exit if one fails."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    print(f"Fuzzing for {seconds} s. The logs are in {FOLDER.relative_to(ROOT)}.", flush=True)
    processes = {}
    for target in TARGETS:
        with (FOLDER / f"{target}.log").open("w") as log:
            command = [sys.executable, "-P", "-m", "tests.fuzz", target, f"--seconds={seconds}"]
            command.append(f"--seed={seed}")
            processes[target] = subprocess.Popen(command, stdout=log, stderr=log)
    for target, process in processes.items():
        code = process.wait()
        lines = (FOLDER / f"{target}.log").read_text(errors="replace").splitlines()
        print(f"{target}:", "\n".join(lines[-200 if code else -1 :]))
    if any(process.returncode for process in processes.values()):
        sys.exit("An input has failed. Repeat it with: ./run fuzz TARGET --replay FILE")


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("target", type=click.Choice(list(TARGETS)), required=False)
@click.option("--seconds", type=click.IntRange(1), default=60, help="How long to fuzz (60).")
@click.option("--seed", type=click.IntRange(0), default=0, help="Of the mutations (0: random).")
@click.option(
    "--replay",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Run TARGET once with the input in this file.",
)
def main(target: str | None, seconds: int, seed: int, replay: Path | None) -> None:
    """Fuzz the RESP scanner and the RDB loader side by side, or only TARGET."""
    if replay:
        if not target:
            raise click.UsageError("--replay needs the target that failed: resp or rdb.")
        import_module(f"tests.fuzz.{target}").check(replay.read_bytes())
    elif target:
        fuzz(target, seconds, seed)
    else:
        fuzz_all(seconds, seed)


if __name__ == "__main__":
    main(prog_name="./run fuzz")
