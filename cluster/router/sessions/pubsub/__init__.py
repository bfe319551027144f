"""Pub/sub for the router's clients (`docs/internals/pubsub.md`).

- :mod:`.ordering`: merges the messages from all nodes, in each publisher's order.
- :mod:`.feed`: the connection to one node, and whether it may have missed a message.
- :mod:`.pending`: holds back the messages that would overtake a change of subscriptions.
- :mod:`.subscriptions`: the clients' commands, which are confirmed once the nodes know of them.
"""
