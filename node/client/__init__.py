"""The RESP client with which all of Sentrio's programs talk to servers.

Without I/O, so that state machines can use them:

- :mod:`.address`: where a server listens, and which node must answer there.
- :mod:`.codec`: requests to bytes, and bytes to replies; :mod:`.lines` for replies of one line.
- :mod:`.login`: the requests that prepare a new connection.
- :mod:`.info` and :mod:`.topology`: the replies to INFO, CLUSTER NODES and CLUSTER SLOTS.
- :mod:`.errors`: what can go wrong.

:mod:`.connection` runs them on a trio stream, and :mod:`.blocking` on a blocking socket.
"""
