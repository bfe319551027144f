"""Records `docs/images/failover.svg` for the site's home page: `python -m docgen.recording`.

Starts a cluster with `sentrio up` in a terminal, writes to it, kills a master, and draws what the
terminal has shown.
"""
