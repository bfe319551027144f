"""Lets the async commands of modules use all shards (`docs/internals/modules-on-clusters.md`)."""
