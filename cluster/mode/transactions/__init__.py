"""A node as a participant in transactions over several slots (`docs/reference/cross-slot.md`)."""
