"""Helpers that run an engine, or a part of one, inside the test process."""
