"""The modules that every node has, as in Redis 8. They use only the public module API."""
