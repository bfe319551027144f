"""A node as a participant in transactions over several slots (`docs/cross-slot.md`)."""
