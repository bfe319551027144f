"""Benchmarks that compare our node with redis-server: `python -m bench`.

`load` measures both with redis-benchmark in turns. `memory` measures the size of a million keys and
members. `stalls` looks for pauses with ten million keys. `report` prints the results with their
targets. The other modules measure durability, replication, cluster mode, sentinels and
introspection.
"""
