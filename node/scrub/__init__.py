"""The scrub, a background check that finds corrupt data while a good copy still exists.

:mod:`.component` sets the pace and keeps the findings. Its jobs verify the server's files
(:mod:`.files`), and compare a master's data with those of its replicas (:mod:`.comparison`).

The comparison waits while slots are being imported, and leaves out:

- Redis and Valkey replicas, replicas of replicas, and replicas that are writable or evict keys
  themselves.
- Search indexes.
- The sign of a zero score. As in Redis 8.8, loading a small sorted set turns -0 into 0. DEBUG
  DIGEST does include the sign, so it can differ between healthy nodes after one of them has
  restarted.
- In consumer groups: delivery times and counts, consumers without pending entries, and pending
  entries that have been deleted. If a stream has over 16 groups, only their number is compared.
- The code of function libraries that total over 1 MB.
- The content of module values, such as JSON documents, over 64 kB. In smaller ones, the order of
  the bytes is ignored.
"""
