"""The modules that every node has, as in Redis 8. They use only the public module API.

Each has three layers. `registration.py` creates the module with its data types and directives. The
implementation builds on those. `declaration.py` adds the commands, which call the implementation.
"""
