"""Runs a request that needs several nodes.

- :mod:`.coordination`: executes a plan atomically, and repeats it until an attempt has an outcome.
- :mod:`.collector`: collects the replies to a request that was sent to several nodes as it is.
"""
