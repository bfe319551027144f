"""The calls that the node which coordinates a command makes on every shard.

:mod:`.declaration` binds each to its implementation. Increase ``unchanged_since`` whenever the
meaning of a request or a result changes.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.module_api import ShardFunction

READ_DOCUMENTS: Final = ShardFunction("read_documents", unchanged_since=1)
DELETE_DOCUMENTS: Final = ShardFunction("delete_documents", write=True, unchanged_since=1)
LIST_UNEXPIRED: Final = ShardFunction("list_unexpired", unchanged_since=1)
DESCRIBE_SHARD: Final = ShardFunction("describe_shard", unchanged_since=1)
LIST_SHARD_TAGS: Final = ShardFunction("list_shard_tags", unchanged_since=1)
SEARCH_SHARD: Final = ShardFunction("search_shard", unchanged_since=2)
MEASURE_SHARD: Final = ShardFunction("measure_shard", unchanged_since=2)
FIND_TOP_SCORE: Final = ShardFunction("find_top_score", unchanged_since=1)
CHECK_SHARD_SPELLING: Final = ShardFunction("check_shard_spelling", unchanged_since=1)
AGGREGATE_SHARD: Final = ShardFunction("aggregate_shard", unchanged_since=2)
MATCH_FOR_CURSOR: Final = ShardFunction("match_for_cursor", unchanged_since=2)
LIST_CURSOR_KEYS: Final = ShardFunction("list_cursor_keys", unchanged_since=1)
FORGET_CURSOR: Final = ShardFunction("forget_cursor", unchanged_since=1)
ADVANCE_CURSOR: Final = ShardFunction("advance_cursor", unchanged_since=3)
RANK_SHARD: Final = ShardFunction("rank_shard", unchanged_since=2)
PROFILE_SEARCH_SHARD: Final = ShardFunction("profile_search_shard", unchanged_since=1)
