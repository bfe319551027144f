"""The interface of a cluster that faults are injected into."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import trio

from sentrio.cluster.operator.chaos.schedule import ClusterSize
from sentrio.cluster.operator.model.errors import Failed
from sentrio.node.client.address import Address


class ChaosTarget(Protocol):
    """The nodes and sentinels of a cluster, and the faults that can be injected into them.

    A server has the same port on all networks, but its host may be known by another address.
    """

    size: ClusterSize
    entries: Sequence[Address]
    """The addresses of all nodes, as reached from this machine."""
    sentinels: Sequence[Address]

    async def find_unsupported(self, kinds: Sequence[str]) -> dict[str, str]:
        """Return the reason for each of ``kinds`` that is unsupported. Raises ToolError."""
        ...

    async def begin(self, kind: str, server: Address) -> None:
        """Inject a fault into a server. Raises Failed if nothing was done."""
        ...

    async def end(self, kind: str, server: Address) -> None:
        """End a fault. Raises Failed."""
        ...

    async def close(self) -> None:
        """Remove everything that was set up for faults."""
        ...


async def run(words: Sequence[str]) -> str:
    """Run a command and return its output. Raises Failed if it fails or does not exist."""
    try:
        done = await trio.run_process(words, capture_stdout=True, capture_stderr=True, check=False)
    except OSError as error:
        raise Failed(f"{words[0]}: {error.strerror}") from None
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip()
        raise Failed(f"{' '.join(words)}: {said or f'exit code {done.returncode}'}")
    return done.stdout.decode(errors="replace")
