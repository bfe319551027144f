"""Runs a request that needs several nodes.

- :mod:`.coordination`: groups the requests that need a transaction (:mod:`.job`) into batches.
- :mod:`.batch`: executes their plans atomically, and repeats that until an attempt has an outcome.
- :mod:`.interleaving`: lets those plans share their round trips.
- :mod:`.masters`: the connections over which it does so.
- :mod:`.key_patterns`: finds the keys that need transactions most often.
- :mod:`.collector`: collects the replies to a request that was sent to several nodes as it is.
"""
