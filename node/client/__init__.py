"""The RESP client with which all of Sentrio's programs talk to servers.

These modules do no I/O, so that state machines can use them:

- :mod:`.address`: where a server listens, and which node must answer there.
- :mod:`.codec`: encodes requests and decodes replies. :mod:`.lines` reads one-line replies.
- :mod:`.login`: the requests that prepare a new connection.
- :mod:`.info` and :mod:`.topology`: parse the replies to INFO, CLUSTER NODES and CLUSTER SLOTS.
- :mod:`.errors`: the client's exceptions.

:mod:`.connection` does the I/O on a trio stream, and :mod:`.blocking` on a blocking socket.
:mod:`.progress` times the waits for a server's long-running work.
"""
