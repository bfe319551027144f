"""The durations from which the timeouts of synchronous replication are derived, in milliseconds.

Nodes and sentinels both use them. Safety depends on none of them, only on the length of a lease
(:mod:`.commit`).
"""

from __future__ import annotations

from typing import Final

TICK_MS: Final = 100  # the interval between a node's ticks while its shard is unsettled
HEARTBEAT_MS: Final = 1_000  # an idle node ticks, and an idle replica acknowledges, this often
RESPONSE_TIMEOUT_MS: Final = 1_000  # how long a sentinel may take to answer
# How long a node holds a request that it cannot serve yet. redis-py retries only after longer.
MAX_POSTPONEMENT_MS: Final = 3_000

# A process that runs and is reachable answers within this time.
MAX_ROUND_TRIP_MS: Final = 5 * TICK_MS // 2
DECISION_TIMEOUT_MS: Final = 2 * RESPONSE_TIMEOUT_MS  # the two phases of Paxos

# The intervals between a node's requests to the sentinels. The first applies while its shard is
# unsettled. An idle master polls in the first tick after its interval, so every fourth heartbeat.
FAST_POLL_MS: Final = 2 * TICK_MS
MASTER_POLL_MS: Final = 7 * HEARTBEAT_MS // 2
REPLICA_POLL_MS: Final = 10 * HEARTBEAT_MS
# A poll may be this late, since it waits for a tick, and then for the network and the sentinel.
MAX_POLL_DELAY_MS: Final = HEARTBEAT_MS + 2 * MAX_ROUND_TRIP_MS
# How long a sentinel believes a node's last request, unless the connection closes.
REPORT_VALIDITY_MS: Final = MASTER_POLL_MS + MAX_POLL_DELAY_MS
