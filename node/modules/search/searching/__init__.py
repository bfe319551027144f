"""FT.SEARCH. The :mod:`.command` turns a :mod:`.request` into a :mod:`.page` of :mod:`.hits`."""
