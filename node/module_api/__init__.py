"""The API for modules, and its implementation. Users import these names from `sentrio.modules`.

What a module sees:

- :mod:`.module`: its declarations, among them a :mod:`.value_type` and a :mod:`.setting`.
- :mod:`.context`: one call of a command.
- :mod:`.server`: the server between calls, with :mod:`.observer` and :mod:`.database_view`.

What runs it:

- :mod:`.component`: MODULE and `loadmodule`. :mod:`.importing` finds the code.
- :mod:`.signature`: derives a command's syntax, and the :mod:`.parser`, from its type hints.
- :mod:`.handler`: calls the function, and converts its result (:mod:`.replies`).
- :mod:`.invocation`: checks what a call does. :mod:`.changes` replicates it.
- :mod:`.coroutines`: commands that wait, for example for other shards.
- :mod:`.background`: timers and long work.
- :mod:`.metadata`: definitions, such as search schemas, that are stored beside the keys.
- :mod:`.foreign`: translates the definitions of Redis's modules into metadata.
- :mod:`.caches`: derived data, such as search indexes, that snapshots contain.
"""

from sentrio.node.engine.cursor import ArgumentCursor as Arguments
from sentrio.node.module_api.background import Handle
from sentrio.node.module_api.context import Context
from sentrio.node.module_api.database_view import DatabaseView
from sentrio.node.module_api.foreign import parse_saved_fields
from sentrio.node.module_api.module import Module
from sentrio.node.module_api.observer import Observer
from sentrio.node.module_api.replies import encode_reply
from sentrio.node.module_api.saved_fields import SavedFields
from sentrio.node.module_api.server import Server
from sentrio.node.module_api.setting import Setting
from sentrio.node.module_api.shard_function import ShardFunction
from sentrio.node.module_api.signature import Key
from sentrio.node.module_api.value_type import ValueType
from sentrio.node.protocol.number import format_double, parse_float, parse_integer
from sentrio.node.protocol.resp import OK, Encoded, Reply, ReplyError, Status
from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.module import SavedField
from sentrio.node.structures.murmur import murmur32, murmur64

__all__ = [
    "OK",
    "Arguments",
    "Context",
    "DatabaseView",
    "Encoded",
    "Handle",
    "Key",
    "Module",
    "Observer",
    "Reply",
    "ReplyError",
    "SavedField",
    "SavedFields",
    "Server",
    "Setting",
    "ShardFunction",
    "Status",
    "ValueType",
    "encode_reply",
    "format_double",
    "key_slot",
    "murmur32",
    "murmur64",
    "parse_float",
    "parse_integer",
    "parse_saved_fields",
]
