"""The placement policy: which shard may get a slot, for routers, nodes and tools. It does no I/O.

**Memory outranks every other reason to move a slot.** :mod:`.memory` defines how full a shard may
get. :mod:`.balancing` applies that to an operator's plans, and :mod:`.colocation` to the automatic
moves.
"""
