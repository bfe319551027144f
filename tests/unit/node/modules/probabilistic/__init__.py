"""The module of filters and sketches."""
