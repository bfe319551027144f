"""Helpers that run the operator's programs, such as `sentrio up` and `sentrio migrate`."""
