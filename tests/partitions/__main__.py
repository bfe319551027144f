"""The command line: `python -m tests.partitions --help`."""

from __future__ import annotations

import argparse
import shlex
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from sentrio.cluster.operator.chaos.schedule import MASTER, Fault, Victim, generate_schedule
from sentrio.testing import SENTRIO
from tests.partitions.page import MIN_TIMED_FAULT_SECONDS, format_page, format_totals
from tests.partitions.systems import (
    HOST_FAULTS,
    HOSTS,
    LOST_HOST,
    SERVER_FAULTS,
    SIZES,
    find_systems,
)
from tests.partitions.trial import Trial, make_settings, run_trials
from tests.support.machines.hosts import find_obstacle
from tests.tools.oracles import use_fetched


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m tests.partitions",
        description="Partition, pause and kill real servers, and check the clients' histories. "
        "Exits with 1 if Sentrio shows any anomaly, crashes or does not recover, or if a system "
        "has no result. Ctrl-C ends the faults early. Needs root, iptables and iproute2.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("--seconds", type=float, default=300, help="how long to inject faults")
    add("--seed", type=int, default=1, help="of the schedule and the clients")
    add("--rate", type=float, default=60, help="requests per second of each system and layout")
    names = ["sentrio", "redis", "valkey"]
    add("--systems", nargs="+", choices=names, default=names, help="what to run")
    add("--layouts", nargs="+", choices=[*SIZES], default=[HOSTS], help="how to deploy it")
    kinds = sorted({*HOST_FAULTS, *SERVER_FAULTS})
    add("--kinds", nargs="+", choices=kinds, default=kinds, metavar="KIND", help="of faults")
    add("--pause", type=float, default=2, help="minimum seconds between faults")
    add("--length", nargs=2, type=float, default=(1, 14), help="of a fault: minimum and maximum")
    add("--output", type=Path, default=Path("build/partitions"), help="for reports and logs")
    add("--markdown", type=Path, help="write the results of `hosts` to this page")
    return parser.parse_args()


def adapt_to_hosts(fault: Fault) -> Fault:
    """Let a fault hit one master's host, since two at once would take away the majority."""
    fault = replace(fault, places=(Victim(MASTER, fault.places[0].shard),))
    if fault.kind == LOST_HOST:
        # Redis 8.8 never replaces a master that returns with another ID before its failover.
        return replace(fault, length=max(fault.length, MIN_TIMED_FAULT_SECONDS))
    return fault


def plan_trials(options: argparse.Namespace) -> list[Trial]:
    systems = find_systems()
    if missing := [name for name in options.systems if name not in systems]:
        sys.exit(
            f"There is no server for {missing[0]}. Fetch it with `python -m tests.tools.oracles`."
        )
    trials = []
    for layout in options.layouts:
        settings = make_settings(layout, options.seed, options.rate, options.seconds)
        known = HOST_FAULTS if layout == HOSTS else SERVER_FAULTS
        faults = generate_schedule(
            options.seed,
            SIZES[layout],
            [kind for kind in known if kind in options.kinds],
            seconds=options.seconds,
            pause=options.pause,
            length=tuple(options.length),
        )
        if layout == HOSTS:
            faults = [adapt_to_hosts(fault) for fault in faults]
        trials += [
            Trial(systems[name], layout, settings, faults, options.output)
            for name in options.systems
        ]
    return trials


def main() -> int:
    options = parse_arguments()
    if obstacle := find_obstacle():
        sys.exit(f"The network cannot be cut: {obstacle}.")
    use_fetched()
    trials = plan_trials(options)
    version = subprocess.run([*SENTRIO, "--version"], capture_output=True, text=True, check=True)
    git = ["git", "describe", "--always", "--dirty"]
    commit = subprocess.run(git, capture_output=True, text=True, check=False).stdout.strip()
    print(f"Progress, reports and logs are in {options.output}", flush=True)
    signal.signal(signal.SIGINT, lambda *_: None)  # the trials get it, too, and report
    results = run_trials(trials)
    command = shlex.join(["python", "-m", "tests.partitions", *sys.argv[1:]])
    for layout in options.layouts:
        chosen = [result for result in results if result.trial.layout == layout]
        print(f"\n{layout}\n{format_totals(chosen)}")
        if layout == HOSTS:
            build = f"`{version.stdout.splitlines()[0]}` at commit `{commit}`"
            page = format_page(chosen, command, build)
            (options.output / "results.md").write_text(page)
            if options.markdown:
                options.markdown.write_text(page)
    problems = [
        f"{result.trial.folder}: {problem}"
        for result in results
        if result.trial.system.is_ours or result.report is None
        for problem in result.list_problems()
    ]
    print("\n".join(problems) or "No problems.")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main())
