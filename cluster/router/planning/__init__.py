"""Turns a request into steps for the shards (`docs/reference/router.md`), without any I/O.

A request with keys in several slots becomes a *plan*
(:mod:`sentrio.cluster.transactions.protocol.steps`), which :mod:`..execution` runs.

- :mod:`.planner`: chooses the plan for any command. The plans for multi-key commands and scripts
  are in :mod:`.keys`, :mod:`.gathering`, :mod:`.elements` and :mod:`.scripts`.
- :mod:`.links`: plans for commands that use the keys which a module's value names.
- :mod:`.script_runner` and :mod:`.speculation`: run a script's Lua code, with predicted replies.
- :mod:`.broadcasts`: chooses the nodes that get a broadcast.
- :mod:`.merging`: merges the replies of several nodes into one.
"""
