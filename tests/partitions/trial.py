"""Runs systems under faults, each in a process of its own and all at the same time."""

from __future__ import annotations

import json
import multiprocessing
import shutil
import time
import traceback
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import trio

from sentrio.cluster.operator.chaos.health import NO_SENTINEL
from sentrio.cluster.operator.chaos.report import ChaosReport, Tolerance, as_json, format_report
from sentrio.cluster.operator.chaos.run import Chaos, ChaosSettings
from sentrio.cluster.operator.chaos.schedule import Fault
from sentrio.testing import scale_timeout
from sentrio.testing.process import CRASH_MARKER
from tests.partitions.hosted import HostConnector, HostedTarget, count_hosts
from tests.partitions.shipped import ShippedTarget
from tests.partitions.systems import HOSTS, SIZES, System
from tests.support.machines.hosts import Network

CLIENTS_PER_SHARD: Final = 8
RECOVERY_TIMEOUT_SECONDS: Final = 90.0
"""A sentinel that was paused stays in TILT mode for 30 s."""


@dataclass(frozen=True, slots=True)
class Trial:
    """One system in one layout. Its progress, report and logs go to a subfolder of ``output``."""

    system: System
    layout: str
    settings: ChaosSettings
    faults: Sequence[Fault]
    output: Path

    @property
    def folder(self) -> Path:
        return self.output / f"{self.system.name.split()[0].lower()}-{self.layout}"


@dataclass(slots=True)
class TrialResult:
    """The report of a trial, unless it could not be completed. ``errors`` has that, and crashes."""

    trial: Trial
    report: ChaosReport | None = None
    errors: list[str] = field(default_factory=list)

    def list_problems(self) -> list[str]:
        """Return all that must not happen to Sentrio, including a slow recovery from any fault."""
        if self.report is None:
            return self.errors
        troubled = [
            str(event).strip()
            for event in self.report.events
            if not all(part.endswith(NO_SENTINEL) for part in event.problem.split("; ") if part)
        ]
        return [*self.errors, *self.report.problems(), *troubled]


def make_settings(layout: str, seed: int, rate: float, seconds: float = 0.0) -> ChaosSettings:
    """Return the settings of a trial. Without ``seconds``, it lasts until all faults are done."""
    return ChaosSettings(
        seed=seed,
        seconds=seconds,
        is_time_limited=seconds > 0,
        rate=rate,
        clients=CLIENTS_PER_SHARD * SIZES[layout].shards,
        wait_replicas=0,
        recovery_timeout=scale_timeout(RECOVERY_TIMEOUT_SECONDS),
        tolerance=Tolerance(),
        keep=True,
        probe_interval=0.05 if layout == HOSTS else 0.2,
        refresh_interval=1.0,
    )


def run_trials(trials: Sequence[Trial]) -> list[TrialResult]:
    """Run trials at the same time, and return their results in the same order."""
    with ProcessPoolExecutor(len(trials), multiprocessing.get_context("spawn")) as pool:
        return list(pool.map(_run_trial, trials))


def _run_trial(trial: Trial) -> TrialResult:
    result = TrialResult(trial)
    trial.folder.mkdir(parents=True, exist_ok=True)
    try:
        _measure(trial, result)
    except Exception:  # the results of the other trials are still of use
        result.errors.append(traceback.format_exc())
    if result.report:
        (trial.folder / "report.txt").write_text("\n".join([*format_report(result.report), ""]))
        (trial.folder / "report.json").write_text(json.dumps(as_json(result.report)))
    return result


def _measure(trial: Trial, result: TrialResult) -> None:
    with ExitStack() as stack:
        progress = stack.enter_context((trial.folder / "progress.log").open("w", buffering=1))
        network = stack.enter_context(Network(count_hosts(trial.layout)))
        target = (
            ShippedTarget(trial.system, network)
            if trial.layout == HOSTS
            else HostedTarget(trial.system, trial.layout, network)
        )
        stack.callback(target.stop)
        stack.callback(_keep_logs, target, result)
        target.start()
        chaos = Chaos(
            target,
            trial.settings,
            trial.faults,
            {},
            HostConnector(target.map.near_clients),
            target.credentials,
            lambda line: print(time.strftime("%H:%M:%S"), line, file=progress),
            second_network=HostConnector(target.map.far_clients),
            make_deployment=target.make_deployment,
        )
        result.report = trio.run(chaos.run)


def _keep_logs(target: HostedTarget | ShippedTarget, result: TrialResult) -> None:
    for server in target.servers:
        if server.log_path.exists():
            path = result.trial.folder / f"{server.name}.log"
            shutil.copy(server.log_path, path)
            if CRASH_MARKER in server.log or "Traceback" in server.log:
                result.errors.append(f"{server.name} has logged a crash: see {path}")
