"""Suggestion dictionaries, the data type behind a search box's autocompletion (FT.SUG*).

They are independent of indexes, and need none of the packages of the extra `search`.

- :mod:`.dictionary`: the sorted entries. :mod:`.saving` converts them to and from Redis's format.
- :mod:`.completion`: finds the best entries for a prefix.
- :mod:`.commands`: the commands.
"""
