"""`backup` and `restore`, for a cluster or a single server of Sentrio, Redis or Valkey.

A backup is a folder with one RDB file per shard, the users, and a :mod:`.manifest`.

:mod:`.saving` takes a backup. :mod:`.instant` pauses writes on all masters (:mod:`.write_pause`),
has each of them fork (:mod:`.snapshot`), and lets writes continue while the children send their
data. Every fork happens while every master is paused, so the files show one instant. An attempt
that cannot prove this is discarded. Once the instant is fixed, there is no further attempt. The
files are read back as a restore would read them, before the manifest is written.

:mod:`.restoring` loads a backup. It first reads all files to the end (:mod:`.verification`). It
then reads them again, turns their records into ordinary commands (:mod:`.batching`), and sends the
commands to the current owners of the slots (:mod:`.loader`). The servers replicate and log these
commands like any other write. Writing a key is idempotent, so recovery only has to repeat the
unacknowledged writes: within a run after a failover (:mod:`.attempts`), and in the next run from a
:mod:`.checkpoint`. The values of modules are passed on without being decoded
(:mod:`.module_values`). :mod:`.expiry` protects the target's keys from old deadlines, and
:mod:`.limits` makes room for large values and full shards.
"""

from typing import Final

DEFAULT_MAX_PAUSE_SECONDS: Final = 2.0
DEFAULT_STALL_TIMEOUT_SECONDS: Final = 120.0
