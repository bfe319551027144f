"""Records `docs/images/failover.svg`, the first picture of the README: `python -m docs.recording`.

Starts a cluster with `sentrio up` in a terminal, writes to it, kills a master, and draws what the
terminal has shown.
"""
