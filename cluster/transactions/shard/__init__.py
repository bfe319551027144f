"""A node as a participant in transactions over several slots (`cluster/transactions/`)."""
