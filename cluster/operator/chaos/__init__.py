"""`sentrio chaos`: injects faults into a running cluster, and measures what they cost its clients.

Theory of operation. The schedule is fixed before the run: :mod:`.schedule` is a pure function of a
seed and the cluster's size. A fault names a role, such as the master of the second shard.
:mod:`.health` finds the node that has the role when the fault begins. A target then carries the
fault out: :mod:`.processes` for the processes of `sentrio up`, and :mod:`.containers` for those of
the compose file. At the start, a target reports the kinds of faults that it cannot do, with the
reasons.

During the run, :mod:`.workload` writes and reads through a client that follows the cluster
(:mod:`.client`). It records all replies in a :mod:`.history`. Pure functions derive from it which
writes were lost or duplicated, which reads were stale, and when each shard was not writable.
:mod:`.run` has the sequence of a run, :mod:`.report` describes its result, and :mod:`.timeline`
draws it.
"""
