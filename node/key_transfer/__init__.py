"""MIGRATE: moves keys to another server."""
