"""Secondary indexes of hashes and JSON documents: the FT.* commands of Redis 8.

- :mod:`.declaration`: the commands. :mod:`.registration`: the directives and the data type.
  :mod:`.shard_functions`: the calls between shards. Everything else is imported at first use.
- :mod:`.schema`: what FT.CREATE defines. Definitions are replicated, and each server indexes its
  own keys. Snapshots contain the indexes as a cache (:mod:`.saving`, :mod:`.records`).
- :mod:`.catalog`: a server's indexes. An :mod:`.indexer` keeps each :mod:`.index` up to date.
- :mod:`.fields` and :mod:`.vectors`: a data structure for each type of field.
- :mod:`.query`: the query language, matching and scoring, within a :mod:`.budget`.
- :mod:`.searching`: FT.SEARCH. :mod:`.aggregation`: FT.AGGREGATE, with :mod:`.expressions`.
- :mod:`.word_commands`: change :mod:`.synonyms` and dictionaries (:mod:`.word_tables`).
- :mod:`.spelling`: FT.SPELLCHECK. :mod:`.suggestions`: autocompletion. :mod:`.phonetics`: PHONETIC.
- :mod:`.administration` and :mod:`.inspection`: the commands that define and describe indexes.
"""
