"""The containers that the data types are built from.

They do not depend on clients, the server, the clock or I/O.
"""
