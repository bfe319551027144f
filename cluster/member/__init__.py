"""A node's cluster mode: routing, commands, slot migration, the bus and nodes.conf."""
