"""Hashes, with per-field expiry."""
