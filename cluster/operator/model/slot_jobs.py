"""The commands of atomic slot migration, and the status that nodes report for it.

There are two *dialects*. Valkey 9 and Sentrio start a migration on the source (CLUSTER
MIGRATESLOTS), Redis 8.4 on the target (CLUSTER MIGRATION IMPORT). Both nodes must speak the same
dialect. In either one, a *job* copies the data of many slots and then transfers their ownership in
one step. Until then the source keeps the slots and all their keys, so a failed or cancelled job
changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from sentrio.cluster.operator.model.ranges import list_ranges, parse_ranges
from sentrio.node.client.codec import Reply, Word, parse_pairs

SUCCESSES: Final = frozenset({"success", "completed"})
CANCELLED: Final = frozenset({"cancelled", "canceled"})
FAILED: Final = "failed"


@dataclass(frozen=True, slots=True)
class SlotJob:
    """An atomic slot migration, as one of its two nodes lists it.

    ``source`` and ``target`` are node IDs. Redis retries a failed job indefinitely: ``retries``
    counts the retries so far, and ``will_retry`` is true between two attempts.
    """

    id: str
    source: str
    target: str
    slot_text: str
    state: str
    message: str
    retries: int = 0
    will_retry: bool = False

    @property
    def slots(self) -> frozenset[int]:
        """The slots that move."""
        return frozenset(parse_ranges(self.slot_text.replace(" ", ",")))

    @property
    def is_active(self) -> bool:
        """Whether the move has not ended yet."""
        return self.will_retry or self.state not in {*SUCCESSES, *CANCELLED, FAILED}

    @property
    def was_cancelled(self) -> bool:
        """Whether the migration was cancelled at a user's request."""
        return self.state in CANCELLED and (not self.message or "user request" in self.message)

    @property
    def has_succeeded(self) -> bool:
        """Whether the target owns the slots now."""
        return self.state in SUCCESSES


@dataclass(frozen=True, slots=True)
class Dialect:
    """One of the two command sets for atomic slot migration.

    ``listing`` is the request that lists a node's jobs, and ``names`` maps the fields of SlotJob to
    those of its reply. ``on_target`` is true if jobs are started and cancelled on the target.
    """

    listing: tuple[str, ...]
    names: Mapping[str, str]
    on_target: bool

    def start_words(self, slots: Iterable[int], target: str) -> list[Word]:
        """Return the request that starts a migration of ``slots`` to the node ID ``target``."""
        ends: list[Word] = [end for ends in list_ranges(slots) for end in ends]
        if self.on_target:
            return ["CLUSTER", "MIGRATION", "IMPORT", *ends]
        return ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *ends, "NODE", target]

    def cancel_words(self, job: SlotJob) -> list[Word]:
        """Return the request that cancels a slot migration.

        Valkey's command cancels all migrations from the same source node.
        """
        if self.on_target:
            return ["CLUSTER", "MIGRATION", "CANCEL", "ID", job.id]
        return ["CLUSTER", "CANCELSLOTMIGRATIONS"]

    def parse(self, reply: Reply) -> list[SlotJob]:
        """Return the jobs of a reply to ``listing``, the newest first."""
        jobs = []
        for row in reply:
            fields = parse_pairs(row)
            texts = {ours: fields[theirs].strip() for ours, theirs in self.names.items()}
            unended = fields.get("operation") == "import" and fields.get("end_time") == -1
            again = unended and texts["state"] == FAILED
            jobs.append(SlotJob(retries=fields.get("retries", 0), will_retry=again, **texts))
        return jobs


VALKEY: Final = Dialect(
    ("CLUSTER", "GETSLOTMIGRATIONS"),
    {
        "id": "name",
        "source": "source_node",
        "target": "target_node",
        "slot_text": "slot_ranges",
        "state": "state",
        "message": "message",
    },
    on_target=False,
)
REDIS: Final = Dialect(
    ("CLUSTER", "MIGRATION", "STATUS", "ALL"),
    {
        "id": "id",
        "source": "source",
        "target": "dest",
        "slot_text": "slots",
        "state": "state",
        "message": "last_error",
    },
    on_target=True,
)
DIALECTS: Final = (VALKEY, REDIS)
"""The command sets for atomic slot migration, in order of preference. Sentrio nodes support both.
"""
