"""FT.SEARCH: its :mod:`.request`, the :mod:`.ranking` and :mod:`.page`, and the :mod:`.command`."""
