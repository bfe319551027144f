"""Clients that talk to the servers under test."""
