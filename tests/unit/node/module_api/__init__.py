"""Tests of the module API, on engines without sockets."""
