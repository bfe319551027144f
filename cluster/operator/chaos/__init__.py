"""`sentrio chaos`: injects faults into a running cluster, and measures the impact on clients.

The schedule is fixed before the run: :mod:`.schedule` is a pure function of a seed and the
cluster's size. A fault names a role, such as the master of the second shard, and :mod:`.health`
resolves the role to a node when the fault begins. A :mod:`.target` then injects the fault:
:mod:`.processes` into the processes of `sentrio up`, and :mod:`.containers` into the containers of
the compose file. Before the run, the target reports which kinds of faults it does not support.

During the run, :mod:`.workload` appends to lists and reads them through a :mod:`.master_client`,
such as :mod:`.shard_client`, and records every reply. :mod:`.linearizability` checks the recorded
replies for lost and duplicated writes, stale reads and all other anomalies, and :mod:`.history`
finds the periods in which a shard was not writable. :mod:`.external` is for faults that another
program injects.

:mod:`.run` sequences a run on a :mod:`.deployment`, :mod:`.report` formats its result, and
:mod:`.timeline` draws it.
"""
