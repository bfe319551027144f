"""Scenarios in which one safety rule is all that stands between a client and a wrong reply.

They may look inside a server to time a fault, but judge only by the replies to clients.
:mod:`tests.removals` names the rules that each one needs.
"""
