"""The state machine of a sentinel: monitoring, failure detection, elections and failovers."""
