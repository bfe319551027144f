"""The implementation of FT.SEARCH.

:mod:`.command` runs the search that :mod:`.request` has parsed. :mod:`.page` loads the results,
whose types are defined in :mod:`.hits`. On a cluster, :mod:`.lookup` saves a round if there is only
one match, and :mod:`.paging` spends one to load only the documents of a late page.
"""
