"""`sentrio cluster`: the operator's tool, for clusters of Sentrio, of Redis, or of both.

Theory of operation. The tool asks every node for its view, and gets the topology of the cluster
(`deployment/`). Pure functions then decide what to do:

- :mod:`.layout`: the slots of each master and the master of each replica in a new cluster
- :mod:`.planning`: the slots that a reshard or a rebalance moves
- :mod:`.repair`: the steps that repair a slot

The tool shows the resulting plan before it changes anything. Executors carry the plan out:
:mod:`.mover` moves slots, :mod:`.fixing` applies repairs, and :mod:`.membership` creates clusters
and changes their members.

A slot moves in steps whose order loses no data, wherever the move is interrupted: SETSLOT IMPORTING
on the target, MIGRATING on the source, the keys, then NODE on the target, on the source and on all
other masters. Each executor reads the current state before it acts, so a second run completes an
interrupted first one.
"""
