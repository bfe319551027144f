"""Lua scripting: the sandboxed runtime, and the libraries that Redis provides to scripts."""
