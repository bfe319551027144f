"""Sentrio, Redis and Valkey under the same partitions, pauses and kills.

Run it with `python -m tests.partitions`. Every server and each of two groups of clients has a
network namespace (:mod:`.hosted`), so any link can be cut in either direction (:mod:`.shapes`). The
schedule, the workload and the checker are those of `sentrio chaos`; :mod:`.monitored` adds a master
with sentinels to its clusters. :mod:`.trial` runs each system in a process of its own, and
:mod:`.page` writes the results.
"""
