"""The time series module."""
