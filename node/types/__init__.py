"""The data types: one folder for each, with its value, commands, codec and registration."""
