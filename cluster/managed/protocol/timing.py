"""How long a managed node waits for the catalog, in milliseconds.

After ``DECISION_TIMEOUT_MS``, a command gets TRYAGAIN, and the source of a slot move revokes its
grant. Tools, and the source of an import, wait longer than that for a reply.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.replication.sync.protocol.timing import DECISION_TIMEOUT_MS

ANSWER_TIMEOUT_MS: Final = DECISION_TIMEOUT_MS // 2
"""The sentinels count as silent if a majority has not answered a poll within this time."""
MAX_GRANT_PAUSE_MS: Final = DECISION_TIMEOUT_MS + ANSWER_TIMEOUT_MS
"""How long requests for slots with an undecided owner are postponed before they are refused.

This leaves a source the time to revoke its grant.
"""
