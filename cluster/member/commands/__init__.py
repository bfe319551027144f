"""The CLUSTER subcommands, and ASKING, READONLY and READWRITE."""
