"""The server's processor time per request, beside Redis 8 and Valkey 9 (`./run bench cpu`).

- :mod:`.catalogue`: the data, and requests of all command families.
- :mod:`.applications`: the requests that real applications send.
- :mod:`.driver`: sends requests, and reads a server's processor time.
- :mod:`.comparison`: lets the servers take turns, and makes the tables.
"""
