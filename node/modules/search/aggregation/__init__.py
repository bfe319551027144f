"""FT.AGGREGATE (:mod:`.command`), FT.HYBRID (:mod:`.hybrid`) and FT.CURSOR (:mod:`.cursors`).

A :mod:`.plan` is a chain of :mod:`.steps`, each of which transforms a :mod:`.table` by columns.
Each shard runs as many steps as it can by itself, and the node that received the command runs the
rest (:mod:`.distribution`). :mod:`.execution` computes a whole result, and :mod:`.streaming` uses
that to compute a cursor's rows as they are read.
"""
