"""Bloom filters, cuckoo filters and count-min sketches, compatible with RedisBloom.

Only :mod:`.declaration` is imported at the start.

- :mod:`.commands`: the arguments and replies of each command.
- :mod:`.bloom`, :mod:`.cuckoo` and :mod:`.count_min`: the data structures.
- :mod:`.formats`: their saved forms, and the headers of SCANDUMP.
- :mod:`.journal`: undoes changes to their arrays.
"""
