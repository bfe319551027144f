"""Runs a request that needs several nodes.

- :mod:`.scheduler`: the rules that group requests into batches, without I/O.
- :mod:`.coordination`: feeds the scheduler (:mod:`.pipeline`, :mod:`.job`), and starts its batches.
- :mod:`.batch`: executes a batch's plans atomically, and retries until an attempt has an outcome.
- :mod:`.interleaving`: lets the plans of a batch share their round trips.
- :mod:`.contention`: takes turns with other routers that need the same locks.
- :mod:`.masters`: the connections to the masters that transactions use.
- :mod:`.outcomes`: lets the shards forget committed transactions.
- :mod:`.key_patterns`: finds the keys that need transactions most often.
- :mod:`.collector`: collects the replies to a request that was sent unchanged to several nodes.
"""
