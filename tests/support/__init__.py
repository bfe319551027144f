"""Helpers that several test suites and the benchmarks share, by subject."""
