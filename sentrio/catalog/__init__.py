"""The catalog: what the sentinels' quorum has decided about a cluster as a whole.

The catalog is a table of text keys and values (:mod:`.contents`). It lists the cluster's nodes,
which of them have failed, and each shard's slots (:mod:`.topology`). It also has the settings and
users that all nodes share (:mod:`.definitions`, :mod:`.users`). Every change increments the
catalog's *epoch*. The sentinels store the catalog (:mod:`.acceptor`), and each node has a copy
(:mod:`.follower`).

Nodes change the catalog by the same protocol as a shard's record: each epoch is one instance of
Paxos, in which a node proposes and a majority of the sentinels accepts. A proposal is based on one
epoch and can only become the next epoch. So a node that has checked a condition in its copy knows
that the condition still holds when its change takes effect.

Nothing here does I/O. The design is modelled on the metadata log of Kafka's controller quorum
(KIP-500).

Two differences from Kafka shorten failovers. Each shard's master is in a separate record, so a
promotion waits for no other shard. And the quorum has no leader, because a failing host often takes
a master and a sentinel with it.

Changes
=======

A node keeps no list of pending steps. After each event, it proposes the difference between what it
knows first-hand and its copy (`planner.py`). It fetches changes from two sentinels when it hears of
a new epoch, and polls every ten seconds in any case.

A node is marked as failed once a majority of the sentinels has considered it down for a second.
Sentinels monitor only shards with slots, so the nodes of an empty shard are never marked.

Creation and recovery
=====================

`sentrio cluster create` has one node draw the catalog's ID and propose the first epoch, which all
sentinels must accept. The bus refuses nodes with another ID.

Losing most sentinels for good takes an operator. `sentrio cluster recover` reads each shard's slots
from its log, since any copy of the catalog may be outdated, and proposes a whole catalog in a much
higher epoch. `SENTINEL SYNC-FORGET` deletes the catalog of a cluster that no longer exists.

Definitions
===========

The catalog also holds versioned *definitions*. A router sends a change to one master, which runs
the command and proposes the result (`cluster/managed/sharing/`). The router replies once the nodes
have applied that epoch.

Definition                If the proposer fails                  Concurrent changes
------------------------  -------------------------------------  -----------------------------------
User, or metadata of      The client gets UNCONFIRMED            The loser of a compare-and-set is
modules                                                          repeated

Directive                 The client gets UNCONFIRMED            The later version wins

Function library          Its successor finds the change in the  The later version wins
                          log

Whoever can write to the catalog can create users, so that needs the cluster secret. Without one, a
node with a password applies definitions only if all sentinels require a password. Scripts and
routers need no authority, and are not in the catalog.

Users
=====

The catalog is the only authority on users. Beside each user's line, it has a *history* of that
name: the version in which the user was created, which tells it from a namesake, what commands have
revoked, and the last declared line. `sentrio/catalog/user_changes.py` has the rules, as pure
functions of these.

The node that gets a command proposes the result as one compare-and-set on the whole list. Once that
is decided, it asks every node to apply that epoch, then tells the routers, and replies. It skips
servers that do not answer, which is safe for two reasons:

- A sentinel's vote carries the version of its users. A majority has stored the change, so a replica
  hears of it before it can propose its promotion.
- A restarted node admits no user before a majority of the sentinels has confirmed that its copy is
  current.

A server parses a user's rules only when it first needs that user, and a router fetches only the
names that have changed since its version.

Without a majority of sentinels
===============================

A shard serves for as long as its in-sync members are connected. Commands that move slots or remove
nodes get TRYAGAIN, and slots whose move was undecided get CLUSTERDOWN. A node that cannot reach the
sentinels keeps its copy, so its redirects may be outdated.
"""
