"""Client-side caching: CLIENT TRACKING and invalidation messages."""
