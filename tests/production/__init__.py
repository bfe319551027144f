"""The production guide, followed word for word on hosts with their own systemd and network."""
