"""Translates what RediSearch saves and logs into this module's metadata.

- :mod:`.saved_index`: the saved form of an index, read as the arguments of FT.CREATE.
- :mod:`.records`: the auxiliary records of snapshots.
- :mod:`.commands`: the commands in append-only files and replication streams.
"""
