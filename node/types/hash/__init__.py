"""Hashes, whose fields may expire."""
