"""`sentrio chaos`: injects faults into a running cluster, and measures the impact on clients.

The schedule is fixed before the run: :mod:`.schedule` is a pure function of a seed and the
cluster's size. A fault names a role, such as the master of the second shard, and :mod:`.health`
resolves the role to a node when the fault begins. A :mod:`.target` then injects the fault:
:mod:`.processes` into the processes of `sentrio up`, and :mod:`.containers` into the containers of
the compose file. Before the run, the target reports which kinds of faults it does not support.

During the run, :mod:`.workload` writes and reads through :mod:`.shard_client`, and records every
reply in a :mod:`.history`. Pure functions analyze the history for lost and duplicated writes, stale
reads, and periods in which a shard was not writable.

:mod:`.run` sequences a run, :mod:`.report` formats its result, and :mod:`.timeline` draws it.
"""
