"""The CLUSTER subcommands that only a managed cluster has."""
