"""The router: a proxy that presents a cluster as one server to clients without cluster support.

Its layers, each of which imports only those below it, even for type annotations:

- :mod:`.processes`, :mod:`.composition`, :mod:`.directives` and :mod:`.router` join the parts.
- :mod:`.administration`: INFO, CLIENT, MONITOR and other commands about the whole deployment.
- :mod:`.sessions`: takes each request from the engine, and keeps the client's state and order.
- :mod:`.execution`: runs plans as transactions, and collects the replies of several nodes.
- :mod:`.planning`: turns a request into steps for the shards, and merges their replies.
- :mod:`.client` and :mod:`.call`: the state of one client, and one of its requests.
- :mod:`.workers`: the processes of a router that uses several cores.
- :mod:`.upstream`: the connections to the nodes, the slot map, retries and recovery.
- :mod:`.encoded`: reads and writes encoded replies without fully decoding them.

A GET passes through :mod:`.sessions.guard`, :mod:`.client`, :mod:`.upstream.dispatcher` and
:mod:`.upstream.connection`, and nothing else.
"""
