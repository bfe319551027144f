"""Reports a long script to the shards whose keys it has locked, and ends it if it is killed.

The shards then treat it like a script of their own (`cluster/transactions/shard/long_scripts.py`).
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.router.planning.script_runner import ScriptRunner
from sentrio.cluster.transactions.protocol.messages import RUNNING, StepRefused
from sentrio.cluster.transactions.protocol.steps import Execution, Rounds
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import encode_error
from sentrio.node.scripting.runner import ScriptRun

FIRST_REPORT_NS: Final = 1_000_000_000
REPORT_INTERVAL_NS: Final = 250_000_000


class ScriptWatch:
    """Watches one run of a script. Call :meth:`check` whenever :meth:`is_due`.

    A script that ``may_stall`` the router is reported at once, because it may get no later chance.
    """

    def __init__(
        self, execution: Execution, runner: ScriptRunner, run: ScriptRun, may_stall: bool
    ) -> None:
        self._execution = execution
        self._runner = runner
        self._run = run
        self._may_stall = may_stall
        self._began_ns = runner.engine.ended_ns
        self._report_ns = self._began_ns + FIRST_REPORT_NS
        self._informed = 0  # the number of shards that got the last report

    def _is_abandoned(self) -> bool:
        """Return whether the script is still running although its client has left."""
        requester = self._execution.requester
        return self._runner.run is not None and requester is not None and requester.is_abandoned()

    def is_due(self) -> bool:
        """Return whether the script must be stopped or reported before it continues."""
        if (
            self._run.stop
            or self._is_abandoned()
            or self._runner.engine.ended_ns >= self._report_ns
        ):
            return True
        return self._may_stall and len(self._execution.list_shards()) > self._informed

    def check(self) -> Rounds:
        """Report the script. Raises StepRefused if it must end, or start again alone."""
        if self._is_abandoned():
            self._runner.end(refusals.SCRIPT_ABORTED)
        # A long script leaves its batch, whose other requests would otherwise have to wait for it.
        if self._run.stop or self._execution.is_shared:
            raise StepRefused(encode_error(self._run.stop or refusals.SCRIPT_ABORTED))
        yield from self._report(b"FUNCTION" if self._run.script.is_function else b"SCRIPT")

    def end(self) -> Rounds:
        """Report that the script has ended. Raises StepRefused if it has been killed before."""
        if self._informed:
            yield from self._report(b"")

    def _report(self, kind: bytes) -> Rounds:
        execution, engine = self._execution, self._runner.engine
        age_ms = (engine.ended_ns - self._began_ns) // 1_000_000
        words = [kind, b"%d" % age_ms]
        steps = [execution.make(RUNNING, words, slot, False) for slot in execution.list_shards()]
        # The deferred steps stay behind, because a refusal of one of them concerns the script.
        deferred, execution.deferred = execution.deferred, []
        yield from execution.run(steps)
        execution.deferred = deferred
        self._informed = len(steps)
        self._report_ns = engine.ended_ns + REPORT_INTERVAL_NS
        for step in steps:
            if step.reply[0] == ERROR:
                raise StepRefused(step.reply)
