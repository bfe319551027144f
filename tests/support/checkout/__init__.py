"""Helpers that read the checkout: its installation, its lock file and its documentation."""
