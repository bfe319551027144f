"""The search module, in servers without sockets."""
