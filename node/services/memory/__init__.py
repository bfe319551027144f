"""Memory: the MEMORY command, eviction and lazy freeing."""
