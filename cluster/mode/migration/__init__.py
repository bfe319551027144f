"""Atomic slot migration: connections, the forked child, and pauses around the state machine."""
