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

Text indexes
============

A `TEXT` field keeps a Roaring bitmap of documents for each term, and a forward index with the terms
of each document. To find `"red lamp"`, it intersects two bitmaps, and checks the positions in the
candidates' forward indexes with numpy. Postings have no positions, which keeps writes cheap, but
makes a phrase read all words of its candidates.

tantivy is not used, because a query must see every earlier write, and tantivy needs far longer to
make a single write visible. Its threads would also be missing in forked children, and would make
the simulation nondeterministic.

Saved indexes
=============

A snapshot holds the forward indexes and vector graphs in auxiliary fields that Redis ignores. **The
keys remain the only authority.** A restored index is just the starting point of the usual scan,
which skips values whose digests are unchanged. Keys that have changed or expired therefore need no
special case, but a restart still reads every key.

Loading needs memory that `maxmemory` does not count.

Every size and link is validated, because faiss checks no bounds. After any fault, the node builds
the index from the keys.

Readiness
=========

Only builds after a node's start or first synchronization delay its readiness
(`node/server/warmup.py`). FT.CREATE runs on all nodes at once, and would otherwise take them all
out of service.

Cursors
=======

`WITHCURSOR` returns the rows in pages. **Read until the cursor's ID is 0,** because a read that
times out returns a short or empty page.

With `SORTBY`, `GROUPBY` or `KNN`, the whole result is computed at the start, within one timeout.
Otherwise rows are computed as you read, for the keys that matched at the start and still do. They
may then show later changes, and with `FILTER`, a page's total counts its own rows. Slot moves and
failovers of other shards neither lose nor repeat rows, although keys that were added later may then
appear.

A cursor counts towards `maxmemory` on the node that received the query. Any node can read a
master's cursors, but only a replica can read its own. You have to repeat the query if:

- that node fails or stops being a master, the index is dropped, or the cursor is idle for five
  minutes;
- a single server rebuilds the index while rows remain to be computed;
- another shard fails over, is drained or rebuilds the index after the cursor has forgotten which
  keys it visited. It forgets them beyond 64 MiB, or when the node's cursors use half of their
  memory.

A client that resends `FT.CURSOR READ` may skip a page, as in Redis. With Sentrio's option
`TOKEN number`, which the router adds by itself, a repeated read gets the same page. Repeating the
last read gives `Cursor not found`.

Limits
======

Subject                                              Maximum
---------------------------------------------------  -----------------------------------------------
Steps, and reducers in a step                        128

An expression                                        8,192 tokens, 64 KiB and 64 levels

Groups                                               1,000,000

Array elements that one `GROUPBY` splits on a shard  33,554,432

A result, and the values of `APPLY` on a shard       512 MiB each

Cursors on a node                                    128 per index. In all, 1 GiB and a quarter of
                                                     `maxmemory`

Cursors in a cluster that compute rows as you read   4,096 per index

Temporary indexes
=================

An index with `TEMPORARY seconds` is dropped **together with its documents** after that long without
use, and by `FT.DROPINDEX` even without `DD`. Writing a document or naming the index on any shard is
a use, including the `FT.INFO` of an open console. `FT.EXPLAIN` and `FT.SYNDUMP` count only on a
master.

- A restart, promotion or rebuild resets the timeout. Nothing expires while a shard is down, writes
  are paused or memory is full.
- Commands may get TRYAGAIN while the index expires, and `FT.CREATE` does until its documents are
  deleted. A restart or slot move during the deletion leaves documents behind.
- Outside a cluster, replicas refuse commands on the index, because their master would not learn of
  the use.
- A copy in another deployment expires by itself, except while `sentrio migrate` follows its source.
  Temporary indexes of Redis are not carried over.

In a transaction
================

In a transaction or script, FT.SEARCH, TS.MRANGE and similar queries see the earlier commands. In
MULTI, changes such as FT.CREATE commit atomically with the writes.

**Such a transaction blocks writes on all shards,** and reads too if it changes a definition. Its
queries do not run in the background. So use MULTI only where you need its atomicity, especially for
changes of definitions:

- FT.ALTER, or an FT.DROPINDEX that is aborted or retried, may rebuild the index. That closes its
  cursors, and an index with SKIPINITIALSCAN then lacks documents.
- A cursor does not outlast the transaction that creates its index.
- A steady stream of such transactions can delay other changes of definitions for many seconds.

Further differences from Redis
==============================

- Suggestions with equal scores are in alphabetical order, and `FT.SUGADD INCR` refuses a result
  that is not a number.
- `FT.SPELLCHECK` ignores deleted documents at once, and refuses `FULLSCOREINFO`.
- A word with an escaped separator is marked as a whole.
- `SUMMARIZE` never shortens a `NUMERIC` field. Tags and separators are limited to 1,024 bytes.

- A timeout of `FT.AGGREGATE` is an error, never a partial result.
- If one search of `FT.HYBRID` times out on a shard, the reply has a warning and lacks all of that
  shard's hits for it. A timeout in a later step, or with a cursor or profile, is an error.
- The total, `QUANTILE` and `COUNT_DISTINCTISH` are exact.
- `parsetime` follows Python's `strptime`, and must match the whole string.
- `matched_terms()`, `COLLECT`, `HLL`, `HLL_SUM`, `EXPLAINSCORE`, `FORMAT`, `WITHSCHEMA`,
  `WITHSCORES`, `WITHSORTKEYS` and a `RANDOM_SAMPLE` of nested arrays are refused.

- A shape may have 1 MiB of text, 512 holes and 16,384 vertices. Validating it blocks the server.
- Spherical edges follow great circles to within about a meter, using extra vertices that count
  towards the limit. Redis uses an ellipsoid.
- A spherical polygon may cross the antimeridian, but neither touch nor enclose a pole.
- Malformed coordinates are errors, where Redis guesses, and error texts differ.

For HIGHLIGHT and SUMMARIZE, a JSON index needs `RETURN` with single-valued paths, and arrays are
returned unchanged. From dialect 3 on, a marked string is plain text, while an unmarked one stays in
its JSON array. An index with `NOHL` refuses both options.

A suggestion dictionary is an ordinary key, independent of any index. As in Redis, scores have
single precision, and `FT.SUGADD` ignores a score of 0, an empty string, and a string of over 255
characters or 512 bytes.

For such a dictionary, Sentrio writes version 1 of Redis's encoding, and reads versions 0 to 2.
**This was not checked against a real file.**

New synonyms apply to all documents at once, without reindexing. `SKIPINITIALSCAN` therefore saves
no time. It only withholds them from older documents until those are written, the index is rebuilt,
or an update omits the option.

`FT.PROFILE` reports the elapsed milliseconds and the matches of each condition and step, for each
shard. It has Redis's form, without shard IDs, queue times or vector search modes. It takes no
cursor, shows 64 levels of conditions, and may do more work than the plain query.
"""
