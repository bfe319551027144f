"""Tests of synchronous replication without processes."""
