"""The I/O of slot migrations: connections, the forked snapshot child, and pauses of clients."""
