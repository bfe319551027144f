"""Time series, compatible with RedisTimeSeries.

Only :mod:`.declaration`, :mod:`.registration` and :mod:`.defaults` are imported at the start.

What a key stores:

- :mod:`.series`: the settings, rules and samples. :mod:`.saving` converts them for files.
- :mod:`.chunks` and :mod:`.gorilla`: a run of samples, plain or compressed.

What is computed from it:

- :mod:`.ranges`: the samples or buckets of a range, with the functions of :mod:`.aggregators`.
- :mod:`.compaction`: rules, which keep one series up to date with the buckets of another.
  :mod:`.links` connects the two keys of a rule, also across shards.
- :mod:`.labels`: finds series by their labels. :mod:`.grouping` reduces several series to one.

The commands:

- :mod:`.writing` and :mod:`.reading` use one series, :mod:`.rules` and :mod:`.joining` several, and
  :mod:`.gathering` asks all shards.
- :mod:`.options` parses their arguments, and :mod:`.values` parses and prints sample values.
"""
