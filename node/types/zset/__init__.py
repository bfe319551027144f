"""Sorted sets, and the geospatial indexes that are stored in them."""
