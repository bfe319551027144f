"""The implementation of FT.SEARCH.

:mod:`.command` runs the search that :mod:`.request` has parsed. :mod:`.page` loads the results,
whose types are defined in :mod:`.hits`.
"""
