"""A running server: the event loop, which serves all client connections, and the process."""
