"""The command line of the benchmarks: `./run bench --help`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any, Final

import click

from bench.benchmark import report_progress
from bench.machine import describe_run, note_origin
from bench.programs import find_program, find_servers
from bench.registry import MODULES, PUBLISHED, load_benchmark
from bench.results import PUBLISHED_RUN, Result, Run
from bench.runner import run_benchmark
from bench.terminal import print_summary, print_table

# For each benchmark of `publish`, so that one that hangs does not hold up the others.
PUBLISH_TIMEOUT_SECONDS: Final = 1200.0


class Benchmarks(click.Group):
    """Has a subcommand for each registered benchmark, which returns its empty Result."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [*self.commands, *MODULES]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in MODULES:
            return self.commands.get(cmd_name)
        benchmark = load_benchmark(cmd_name)

        def plan(**values: Any) -> list[Result]:
            return [Result(cmd_name, benchmark.description, dict(sorted(values.items())))]

        quick = {option.name: option.quick for option in benchmark.options}
        return click.Command(
            cmd_name,
            context_settings={"default_map": quick if ctx.params.get("quick") else {}},
            callback=plan,
            params=[*benchmark.options],
            help=benchmark.description,
            short_help=benchmark.description.partition("\n")[0],
        )


@click.group(
    cls=Benchmarks,
    chain=True,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.option("--quick", is_flag=True, help="Use tiny sizes, to see that a benchmark works.")
@click.option(
    "--json",
    "path",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Save the results in this file. It keeps those of other benchmarks on this machine.",
)
def main(quick: bool, path: Path | None) -> None:
    """Compare the installed Sentrio with Redis 8 and Valkey 9.

    Name one or more benchmarks, each followed by its options: `./run bench cpu failover --kills 9`.
    Run nothing else on the machine meanwhile. The exit code is 1 if a benchmark fails; a missed
    target is not a failure.
    """


@main.command()
@click.pass_context
def publish(context: click.Context) -> list[Result]:
    """Run the benchmarks of docs/performance.md (an hour).

    The results go to docs/performance.json, from which the page is then written. To repeat one of
    them: `./run bench --json docs/performance.json NAME`.
    """
    root = context.find_root()
    planned: list[Result] = []
    for name in PUBLISHED:
        command = main.get_command(root, name)
        assert command is not None
        planned += command.invoke(command.make_context(name, [], root))
    root.meta["is_publishing"] = True
    return planned


@main.result_callback()
@click.pass_context
def run_all(
    context: click.Context, plans: list[list[Result]], quick: bool, path: Path | None
) -> None:
    """Check that nothing is missing, and run the benchmarks. Save the results after each."""
    results = [result for plan in plans for result in plan]
    timeout = None
    if context.meta.get("is_publishing"):
        path, timeout = path or PUBLISHED_RUN, PUBLISH_TIMEOUT_SECONDS
    servers = find_servers()
    run = describe_run(servers)
    if path and path.resolve() == PUBLISHED_RUN:
        _check_publishable(run, quick)
    for result in results:
        for program in load_benchmark(result.name).needs:
            find_program(program)
    if path:
        _resume(run, path)
    for result in results:
        report_progress(result.command)
        note_origin(result)
        run_benchmark(result, servers, timeout, print_table)
        run.results[result.name] = result
        if path:
            run.save(path)
    print_summary(results)
    if path and path.resolve() == PUBLISHED_RUN:
        # This fails, and names the benchmark, if one that the README needs has no result yet.
        subprocess.run(
            [sys.executable, "-m", "docgen.pages"], cwd=PUBLISHED_RUN.parents[1], check=False
        )
    sys.exit(any(result.error for result in results))


def _check_publishable(run: Run, quick: bool) -> None:
    """Raise ClickException if the figures would not be those that users get."""
    if quick:
        raise click.ClickException("A quick run is not published. Name another file with --json.")
    if "core=compiled" not in run.versions["Sentrio"]:
        raise click.ClickException("The installed core is not compiled. Run `./run install`.")


def _resume(run: Run, path: Path) -> None:
    """Keep the file's results if machine and peers are the same. Raises ClickException."""
    try:
        if path.exists():
            old = Run.load(path)
            if old.machine == run.machine and all(
                old.versions[peer] == run.versions[peer] for peer in ("Redis", "Valkey")
            ):
                run.results = old.results
        else:
            run.save(path)  # to find out now if it cannot be written
    except (OSError, ValueError, LookupError, TypeError) as error:
        raise click.ClickException(
            f"{path} cannot hold the results ({error}). Name another file with --json."
        ) from None


if __name__ == "__main__":
    main(prog_name="./run bench")
