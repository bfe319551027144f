"""Moves slots between masters, and repairs them: `reshard`, `rebalance` and `fix`.

Pure functions decide what to do: :mod:`.planning` chooses the slots that move, and :mod:`.repair`
the steps that repair a slot. The executors :mod:`.mover` and :mod:`.fixing` carry that out.

A slot moves in steps whose order loses no data, wherever the move is interrupted: SETSLOT IMPORTING
on the target, MIGRATING on the source, the keys, then NODE on the target, on the source and on all
other masters. Each executor reads the current state before it acts, so a second run completes an
interrupted first one.

What `sentrio cluster fix` decides
==================================

Completes interrupted migrations and moves stray keys to their owner. A slot that several masters
claim, or none, goes to the one with most of its keys. Copies of a key that differ are left alone,
unless `--conflicts` says which to keep.

It gives away no unclaimed slots while a master is unreachable or a shard has no master, because the
slots may be that shard's. `--fix-with-unreachable-masters` reassigns them and **loses their keys**,
but still refuses while a running node has those keys or is loading them. It checks that again after
you have confirmed. `add-node` and `del-node` likewise refuse to empty such a node. In a managed
cluster, `fix` also assigns no slots while a replaced master still claims its shard's: reconnect or
stop that node.

`--fix-with-unreachable-masters` first ends each transaction that waits for a lost shard. It is
committed on all surviving shards, since a client may have had its reply, unless one of them has
aborted it or never prepared it. **The lost shard's part is gone,** so a transfer may be left half
done. `fix` prints each outcome with up to ten writes per shard, and needs a user with all rights
for this. If it is interrupted, keep the lost nodes stopped and run it again.

After a restore of volumes, slots are *stranded* if a node that has left the cluster may have their
keys. `fix` lets them be served without those keys only if `--accept-loss` names all of them.

`redis-cli --cluster fix` makes none of these checks, so the nodes answer REFUSED where it would
lose keys. In a managed cluster, a master takes no slot from a shard whose master is down, and
CLUSTER ADDSLOTS takes another shard's slot only if this master has keys in it. In a plain one, a
Sentrio master takes no slot from a failing master that has a running replica. `fix` lifts this for
its own connection, with `CLUSTER ACCEPT-LOSS`.

del-node
========

Removes a node, which need not answer if it has no slots. While its shard has no master that serves,
the node may have the only copy of the keys. It is then removed only with `--accept-loss`, or after
`fix --fix-with-unreachable-masters` has given the shard up. `--yes` is not enough. In a managed
cluster, CLUSTER FORGET likewise refuses such a node unless another one of its shard is up.
"""
