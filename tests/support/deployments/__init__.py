"""Helpers that start and inspect server processes, replicas, sentinels and clusters."""
