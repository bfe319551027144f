"""Sentrio, Redis and Valkey under the same partitions, pauses and kills.

Run it with `python -m tests.partitions`. Every host and each of two groups of clients has a network
namespace, so any link can be cut in either direction (:mod:`.shapes`). :mod:`.shipped` runs the
cluster that `sentrio deploy` installs, whose hosts can lose power (:mod:`.power`). :mod:`.hosted`
gives each server a host of its own instead, and :mod:`.monitored` adds a master with sentinels to
its clusters. The schedule, the workload and the checker are those of `sentrio chaos`. :mod:`.trial`
runs each system in a process of its own, and :mod:`.page` writes the results.
"""
