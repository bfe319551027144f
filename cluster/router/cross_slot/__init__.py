"""Requests with keys in several slots, executed as transactions (`docs/reference/cross-slot.md`).

A request becomes a *plan* (:mod:`sentrio.cluster.machine.transactions.steps`), which
:mod:`.coordination` executes atomically. :mod:`.requests` takes the clients' requests.

- :mod:`.planner`: the plans of all commands, among them those of :mod:`.keys`, :mod:`.elements`
  and :mod:`.scripts`.
- :mod:`.script_keys`: guesses whether a script computes the names of keys.
"""
