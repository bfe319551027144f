"""Strings, including counters, bitmaps and HyperLogLogs."""
