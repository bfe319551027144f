"""One workload that uses every feature at once, under every fault.

Bugs live where two features meet. So the clients here mix all command families with transactions,
long scripts, functions, blocking commands, expiry and messages, while an operator fails servers
over, moves slots, reconfigures, kills and damages them. The workload knows servers only through the
network. It runs on whole servers in virtual time (`tests/simulation/everything.py`), and on real
processes (`tests/chaos/test_everything.py`).

- :mod:`.platform`: what these two provide;
- :mod:`.deployment`: a cluster with a router, or a master with sentinels;
- :mod:`.requests`: requests from the tables of all command families;
- :mod:`.clients`: what clients do;
- :mod:`.ledger`: what they have sent and were told, and what that promises;
- :mod:`.faults`: what the operator does, in part with the tool (:mod:`.resharding`);
- :mod:`.probes`: requests that must end in time, even while a fault lasts;
- :mod:`.rounds`: a run, and the checks after each round of faults.

Synchronous replication promises more. Its deployments, clients, faults and rounds extend these, in
the modules that begin with ``sync_``, and :mod:`.observations` checks what clients have read. Those
that begin with ``search_`` add indexes and queries to both kinds of runs. :mod:`.damage` is a small
workload of its own, on files that are damaged. :mod:`.witnesses` and :mod:`.standalone` serve the
simulation of power cuts.
"""
