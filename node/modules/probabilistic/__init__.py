"""Bloom filters, cuckoo filters and count-min sketches, compatible with RedisBloom.

Only the commands (:mod:`.declaration`) and the types (:mod:`.registration`) are imported at first.

- :mod:`.commands`: the arguments and replies of each command.
- :mod:`.bloom`, :mod:`.cuckoo` and :mod:`.count_min`: the data structures.
- :mod:`.formats`: their saved forms, and the headers of SCANDUMP.
- :mod:`.journal`: undoes changes to their arrays.
"""
