"""Requests across shards, beside Redis or another build of Sentrio.

- :mod:`.catalogue`: the operations.
- :mod:`.latency`: their round trips on a network with delay.
- :mod:`.hot_keys`: contention between the workers of a router.
"""
