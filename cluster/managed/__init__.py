"""A managed cluster, in which the sentinels' catalog decides."""
