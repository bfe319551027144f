"""The I/O of slot migrations: connections, the snapshot, and pauses of clients."""
