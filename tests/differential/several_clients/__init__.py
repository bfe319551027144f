"""Generates the requests of several clients, and compares what a router and Redis send them."""
