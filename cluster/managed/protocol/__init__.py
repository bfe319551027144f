"""The state machine of a node in a managed cluster (:mod:`.machine`). No I/O.

The sentinels' catalog (:mod:`sentrio.catalog`) decides which nodes belong to the cluster, which
have failed, and which shard owns each slot. The bus only announces that the catalog has a new
epoch, and which node has been promoted in a shard.

- :mod:`.client` decides when to poll the sentinels, and :mod:`.planner` what to propose.
- :mod:`.view` applies the catalog to this node's view of the other nodes.
- :mod:`.shard_slots` decides which slots this master serves, and :mod:`.slot_moves` moves them.
- :mod:`.retention` settles the slots on which the log and the catalog disagree, and
  :mod:`.inventory` asks the other shards about them.
- :mod:`.roles` decides which master this node follows.
- :mod:`.links` decides which nodes it admits, links to and pings.
- :mod:`.definitions` holds the users, settings, functions and indexes, and the proposals for them.

Slots
=====

**A shard durably stops serving a slot before another starts.** The catalog says which slots a shard
owns, and its log says which of those it serves.

A *fence* is a catalog entry that voids a shard's earlier grants. A source that loses its
connection, or has waited for two seconds, sets a fence and reads the outcome from the catalog. It
thus gets its slots back even if the target is lost, and no timeout decides a move.

A promoted replica also sets a fence. Only slots that were moving wait for it, unless the node has
restarted, or the end of the log may have been lost.

As in Redis, an operator can assign a slot that its owner has not released, unless that would lose
its keys. The owner then stops only when it learns of that.

When a log and the catalog disagree
===================================

After a failover in the middle of a move, or a restore of volumes, the catalog still says who may
serve a slot, but not who has its keys. So **the catalog alone never makes a master delete keys**
that it has not handed over. A new master compares its log with the catalog (`retention.py`):

The slot is   If                                            The master
------------  --------------------------------------------  ----------------------------------------
*Retained*    The log has its keys, and the catalog does    Neither serves nor deletes the keys, and
              not give it to this shard                     asks the owner

*Missing*     The catalog gives it to this shard, and the   Does not serve it, and asks all shards
              log lacks its import

*Stranded*    It is missing, no shard retains it, and a     Does not serve it until that node
              node or a shard has left the cluster          returns, or the loss is accepted

*Incomplete*  It was missing, and no shard retained it. If  Serves it, and logs that its import is
              it was stranded, its loss was accepted        lacking

Questions and answers are the shards' *inventories*, entries of the catalog that exist only while a
slot is in doubt (`inventory.py`). An answer counts only if its epoch is later than the question's,
because the answering shard may have been restored since.

- A missing slot goes back to a shard that retains it. Failing that, it goes to one that is
  importing it key by key, where it is incomplete.
- The catalog remembers that nodes and shards have left, but not which slots they once had. So after
  any departure, only an operator can say that a missing slot's keys are in no restored folder.
- Retained keys are deleted once the owner answers that the slot is complete.
- An incomplete slot that another shard turns out to retain goes back if it is empty. Otherwise that
  shard opens the slot, and `sentrio cluster fix` merges the keys. A slot is complete again once its
  owner has granted it to another shard.

A cache has no missing slots, since it may lose its keys.

One slot at a time
==================

`redis-cli --cluster reshard` needs one epoch for each slot, so two things keep a series of them
cheap:

- **The target asks for the next promise along with each decision.** Its ballot is lower than any
  other, so it delays no failover.
- **Only the source fetches each epoch.** The target links to all nodes, and pings them before it
  replies, as in Redis. They redirect their clients by that ping if it is for the very next epoch,
  and fetch the catalog when the sentinels announce it, once a second.

`tests/simulation/test_reshard_costs.py` counts the requests. Even an empty slot costs a round of
Paxos, so prefer `sentrio cluster reshard`, which moves many slots in one epoch.

The bus
=======

Pings carry no gossip. Beyond `cluster-mesh-limit` nodes, a node links only to its own shard and to
shards with which it exchanges slots. CLUSTER NODES shows the others as `connected` unless they have
failed, and their offsets in CLUSTER SHARDS are stale.

A node's role and names thus reach the others on two paths, in its pings and in the catalog, and
either may be the later one. So each node keeps comparing its view with the catalog (`view.py`). If
they differ about a node that is in contact, it pings that node until they agree. About any other
node, the catalog wins.

A node that restarts at a new address may never ping the others, which take that address from the
catalog. If another server answers at a node's address, the node is `noaddr` until it moves, pings,
or is reached by the sentinels again.

A node whose clients subscribe links to all nodes, and waits up to two seconds for that before it
confirms. It can miss messages in the second that it takes to link to a restarted node.

A node's number of messages does not grow with the cluster, and a sentinel's grows linearly.
`python -m tests.simulation.growth` counts them, and `tests/simulation/test_growth.py` fails if a
node's traffic starts to grow.
"""
