"""Sample inputs for tests: modules, documents, RDB files, hash tags and a benchmark."""
