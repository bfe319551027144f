"""How long a managed node waits for the catalog, in milliseconds."""

from __future__ import annotations

from typing import Final

from sentrio.catalog.follower import RESPONSE_VALIDITY_MS

DECISION_TIMEOUT_MS: Final = RESPONSE_VALIDITY_MS
"""How long a working majority of the sentinels may take to answer, or to decide on a change.

After that, a command gets TRYAGAIN, and the source of a slot move revokes its grant. Tools, and the
source of an import, wait longer than this for a reply.
"""
ANSWER_TIMEOUT_MS: Final = DECISION_TIMEOUT_MS // 2
"""The sentinels count as silent if a majority has not answered a poll within this time."""
MAX_GRANT_PAUSE_MS: Final = DECISION_TIMEOUT_MS + ANSWER_TIMEOUT_MS
"""How long requests for slots with an undecided owner are postponed before they are refused.

This leaves a source the time to revoke its grant.
"""
