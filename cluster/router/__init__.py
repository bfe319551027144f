"""The router: serves a whole cluster to clients that know of one server only.

- `router.py` is the component that a server gets. It connects the parts below.
- `guard.py` takes each request over from the engine, and decides what becomes of it.
- `precedence.py` tells which requests must wait for earlier ones of their client.
- `dispatcher.py` sends requests to the owners of their slots, and follows the slots.
- `upstream.py` is a connection to a node, which clients share.
- `splitting.py` takes requests apart that concern several nodes, and merges the replies.
- `transactions.py`, `waiting.py`, `subscriptions.py`, `caching.py`, `scripting.py` and `logins.py`
  route what has a state.
- `auth_gate.py` keeps clients out until they have logged in, and `directives.py` refuses options.
- `cursors.py` keeps scans complete when another node continues them.
- `duplicates.py` drops messages that two nodes deliver.
- `discovery.py` asks the nodes who owns which slots, each over a connection of `probe.py`.
- `watchdog.py` notices nodes that have stopped answering.
- `encoded.py` reads and writes encoded replies.
"""
