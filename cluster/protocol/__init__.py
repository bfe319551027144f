"""The cluster bus protocol as state machines without I/O.

They cover gossip, failure detection, elections and the ownership of slots.
"""
