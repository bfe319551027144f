"""Interfaces to the operating system: clock, network, log.

They are passed in, so that tests can replace them.

A task that trio has woken runs to its next checkpoint, even if another task has closed its
connection meanwhile. After receiving, a task must therefore check that its connection is still in
use.
"""
