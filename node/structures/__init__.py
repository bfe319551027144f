"""The containers that the data types are built from. No client, no server, no clock, no I/O."""
