"""A plain cluster, in which Redis's gossip and elections decide. No I/O."""
