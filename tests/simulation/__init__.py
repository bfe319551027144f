"""Whole servers in one process, in virtual time, with faults drawn from a seed.

A *world* is a set of servers with their network, disks, clients and faults. The same seed always
produces the same run, to the last byte (:mod:`.worlds`). Invariants are checked after each step. A
run that violates one ends with :class:`tests.workload.platform.Broken`.

The worlds of :mod:`.everything` have whole nodes, routers and sentinels under the workload of
:mod:`tests.workload`, and :mod:`.gray` and :mod:`.progress` add checks of liveness.
:mod:`.replication` has whole nodes, checked after each step. The others have the state machines of
the cluster and the sentinels, in larger numbers and for longer, and :mod:`.in_sync` those of
synchronous replication.

- :mod:`.machine_world`: what the worlds of state machines share. :mod:`.bus_world` adds the nodes
  of a cluster, :mod:`.monitoring_world` sentinels;
- :mod:`.timeline`: virtual time and the actions planned in it;
- :mod:`.clockwork`: trio in that time, and processes that stall;
- :mod:`.trace`: what has happened;
- :mod:`.schedule`: faults at times drawn from the seed;
- :mod:`.network`: connections between hosts, and their faults. Whole servers use it through
  :mod:`.sockets`, state machines through :mod:`.hosts`;
- :mod:`.stall_watch`: how a server that is held up reports that;
- :mod:`.disk`: files, and what remains of them after a power failure.

``python -m tests.simulation`` runs many seeds (:mod:`.__main__`). :mod:`.growth` counts the control
traffic of large clusters, and :mod:`.replays` has the worked examples of the kernel's guide.
"""
