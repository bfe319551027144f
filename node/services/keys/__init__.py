"""Keys of any type: their commands, SORT, and expiry."""
