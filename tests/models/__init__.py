"""Specifications of the protocols in Promela, which the model checker spin verifies."""
