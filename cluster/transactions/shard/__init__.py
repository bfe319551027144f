"""A node as a participant in transactions over several slots (`docs/internals/transactions.md`)."""
