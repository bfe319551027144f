"""A plain cluster, in which Redis's gossip and elections decide. It gets no further features."""
