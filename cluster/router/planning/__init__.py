"""Turns a request into steps for the shards (`docs/reference/cross-slot.md`). Nothing here sends.

A request with keys in several slots becomes a *plan*
(:mod:`sentrio.cluster.machine.transactions.steps`), which :mod:`..execution` runs.

- :mod:`.planner`: the plans of all commands, among them those of :mod:`.keys`, :mod:`.gathering`,
  :mod:`.elements` and :mod:`.scripts`.
- :mod:`.script_runner` and :mod:`.speculation`: run Lua for a script's plan, ahead of its replies.
- :mod:`.broadcasts`: the nodes of a request for all masters.
- :mod:`.cursors`: keeps scans complete across failovers and slot migrations.
- :mod:`.merging`: makes one reply of those of several nodes.
"""
