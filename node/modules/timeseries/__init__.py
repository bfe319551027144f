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

Compaction rules
================

A rule writes a bucket to its destination when a later sample closes the bucket. A late sample or
TS.DEL recomputes the bucket from the samples that are still within the retention. TS.MADD does that
once per bucket, so **backfill with TS.MADD, sorted by time.**

A rule survives RENAME and slot moves, although writes get TRYAGAIN while a key-by-key move
separates its keys. It ends when either key is deleted, replaced, evicted or moved to another
database, and does not pass to a copy. Creating it needs the rights to both keys. After that, the
right to write the source is enough.

`ts-compaction-policy` gives rules to series that their first sample creates, as in Redis:
`avg:1h:30d` compacts `cpu` into `cpu_AVG_3600000`, unless that key exists. Note that `m` means
milliseconds there, and `M` minutes. Separate several rules with `;`.

Rules across slots
==================

**Give both keys of a rule the same hash tag if you can.** Otherwise, a command that needs the other
key is a transaction across shards: it is atomic, but takes several round trips and fails while
either shard is down. That applies to writes that close a bucket or change a closed one, TS.DEL,
TS.INFO, `LATEST`, RENAME and changes of rules. In addition:

- These commands need the router, and are refused for cluster clients and modules. TS.INFO on a node
  still answers, but may show a rule whose other key is gone.
- `sentrio migrate` needs a running router in the target.
- `LATEST` in TS.MGET and TS.MRANGE reads the open bucket a moment before the destination.
- A TS.MADD that names both keys applies its samples slot by slot.
- Replicas and files get the command `TS._RELINK`, which Redis does not know.
- Statistics count the first attempt as a failed call.
"""
