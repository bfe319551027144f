"""JSON documents, compatible with RedisJSON.

Only the commands (:mod:`.declaration`) and the type (:mod:`.registration`) are imported at first.

- :mod:`.commands`: the arguments and replies of each command.
- :mod:`.path`: JSONPath.
- :mod:`.document`: what a key stores. :mod:`.cache` keeps hot documents parsed, and :mod:`.editor`
  changes them.
- :mod:`.text` and :mod:`.tree`: a value's two forms. :mod:`.scanner` validates text without parsing
  it, and :mod:`.layout` indents it.
- :mod:`.precision` and :mod:`.cbor`: the typed arrays and the file format of Redis 8.8.
"""
