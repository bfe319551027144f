"""`sentrio console`: a web interface for a deployment. It connects like any other client.

:mod:`.command` is the command line, and :mod:`.server` the web application. Every request passes
the security checks in :mod:`.guard`, and is handled by one of the :mod:`.pages`, which render
`templates/`.

:mod:`.state` holds what all users share: one observer, the :mod:`.samples` for the charts, and the
running job (:mod:`.jobs`). Pages that show this state send nothing to the nodes, so more browser
tabs put no load on the nodes. One stream of server-sent events tells a browser when to reload such
a page.

All other data is requested with the rights of the logged-in user (:mod:`.accounts`). That covers
the key browser (:mod:`.keyspace`, :mod:`.values`, :mod:`.analysis`), the command :mod:`.prompt` and
the cached :mod:`.reports`.

Under `sentrio up`, the :mod:`.playground` injects faults, while a sample :mod:`.shop` counts the
orders that fail or are lost.

Limits
======

You can fail over, rebalance, and back up to `--backup-dir` on the console's host. Each action asks
first, and carries on if you close the tab. The command prompt waits ten seconds for a reply and
reads at most 8 MiB. For SUBSCRIBE, MONITOR and AUTH, use `sentrio cli`. A command runs only in the
database and the transaction that the prompt shows. After a lost connection, the prompt keeps its
database, and an open transaction must be ended with DISCARD. Logging out clears its history.

- A name or value that is not plain text is shown in quotes, as for `redis-cli`. Paste such a name
  into the search to find that key.
- Memory is measured as by `sentrio cluster memory`, and that survives a restart or a failover.
- Bloom and cuckoo filters and count-min sketches show their INFO.
- Like any SCAN, a search may see a key twice, or miss one whose slot is moving.
- Hash values over 16 KiB are not read, nor are collections whose elements average over 1 MiB. A
  single huge element among small ones may still be.
- A chart covers about the last million samples.
- Hot keys are found in all databases. That replaces any earlier HOTKEYS results. On Valkey and
  before Redis 8.6, it needs an LFU `maxmemory-policy`.

You log in as an ACL user who has a password, and act with that user's rights. The overview and the
failovers are collected with the console's own credentials, so every user needs INFO and, in a
cluster, CLUSTER NODES. A failover through sentinels needs FAILOVER, a backup PSYNC, REPLCONF, ACL
LIST and CLIENT PAUSE and UNPAUSE, and the playground needs SHUTDOWN. With `protected-control`,
actions and the playground are reserved for operators, who log in as `default` with the cluster
secret. A session ends after twelve idle hours, or within seconds once its credentials stop working.
While no node can confirm your rights, the playground causes no new fault. If they were confirmed
earlier, you can still end faults, for example by starting a killed server.
"""
