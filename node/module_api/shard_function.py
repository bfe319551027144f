"""The identity of a function that runs on every shard, and the interface to those shards."""

from __future__ import annotations

from typing import Protocol

from sentrio.node.module_api.execution import (
    AsyncExecution,
)
from sentrio.node.module_api.metadata import Changes


class ShardFunction:
    """Identifies a function that :meth:`Context.gather` calls on every shard.

    :meth:`Module.shard_function` creates one, and explains the options. Create one yourself if its
    callers cannot import its implementation, and pass it to :meth:`Module.implement`.

    Example::

        COUNT = ShardFunction("count", unchanged_since=1)
    """

    def __init__(self, name: str, *, write: bool = False, unchanged_since: int) -> None:
        self.name = name if unchanged_since == 1 else f"{name}@{unchanged_since}"
        self.is_write = write


class Shards(Protocol):
    """The shards of a cluster. The async methods run in a task, and raise ReplyError."""

    @property
    def is_alone(self) -> bool:
        """Whether this node serves all keys of the cluster at this moment."""

    async def gather(
        self, execution: AsyncExecution, module: str, function: ShardFunction, request: bytes
    ) -> list[bytes]:
        """Call a shard function on all shards. Together, the results cover each key once."""

    async def update_metadata(self, execution: AsyncExecution, changes: Changes) -> None:
        """Change the module metadata on all shards.

        Raises StartOver if the command has seen an outdated version of the metadata.
        """
