"""The JSON module."""
