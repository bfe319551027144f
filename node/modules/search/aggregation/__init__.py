"""FT.AGGREGATE (:mod:`.command`), FT.HYBRID (:mod:`.hybrid`) and FT.CURSOR (:mod:`.cursors`).

A :mod:`.plan` is a chain of :mod:`.steps` through which :mod:`.rows` stream. Each shard runs as
many steps as it can by itself, and the node that received the command runs the rest.
"""
