"""The commands that change values of any type: JSON.SET, MSET, MERGE, DEL and CLEAR."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from sentrio.node.module_api import OK, Arguments, Context, Reply, ReplyError
from sentrio.node.modules.json.cache import load_tree
from sentrio.node.modules.json.commands.targets import open_editor
from sentrio.node.modules.json.document import make_document
from sentrio.node.modules.json.editor import Editor, check_insertion
from sentrio.node.modules.json.path import ROOTS, Match, compile_path, keep_outermost
from sentrio.node.modules.json.precision import FLOAT_TYPES
from sentrio.node.modules.json.registration import DOCUMENT
from sentrio.node.modules.json.text import canonicalize, deserialize, parse, serialize
from sentrio.node.modules.json.tree import Json

NOT_AT_ROOT: Final = "ERR new objects must be created at the root"
DELETION_EVENT: Final = b"json.del"  # JSON.FORGET emits this event too
CLEARED: Final[dict[type, Json]] = {list: [], dict: {}, int: 0, float: 0}


def set_value(
    ctx: Context, key: bytes, path: bytes, text: bytes, options: tuple[bytes, ...]
) -> Reply:
    args = Arguments(list(options), 0)
    condition = b""
    precision = None
    while args.remaining():
        if not condition and args.peek().lower() in (b"nx", b"xx"):
            condition = args.take_keyword()
        elif precision is None and args.accept(b"fpha"):
            precision = args.take_choice(FLOAT_TYPES, b"ERR invalid FPHA type")
        else:
            _take_input_format(args)
    if precision is not None:
        text = serialize(precision.convert_arrays(parse(text)))
    return OK if _store(ctx, key, path, canonicalize(text), condition) else None


def set_many(ctx: Context, triplets: list[tuple[bytes, bytes, bytes]]) -> Reply:
    checked = [(key, path, _check_triplet(ctx, key, path, text)) for key, path, text in triplets]
    for key, path, text in checked:
        with suppress(ReplyError):  # an earlier write of this command may have removed the path
            _store(ctx, key, path, text)
    return OK


def merge(ctx: Context, key: bytes, path: bytes, text: bytes, args: Arguments) -> Reply:
    while args.remaining():
        _take_input_format(args)
    document = ctx.get(key, DOCUMENT)
    if document is None:
        return set_value(ctx, key, path, text, ())
    patch = parse(text)
    editor = Editor(ctx, key, document)
    query = compile_path(path)
    matches = query.find(editor.tree)
    places = matches or query.find_new_member(editor.tree)
    check_insertion(patch, places)
    # Patch the deepest matches first, because a change to an outer value may remove them from the
    # tree.
    for place in sorted({each.place: each for each in places}.values(), key=lambda m: -m.depth):
        if matches:
            _apply_patch(editor, place, patch)
        else:
            editor.put(place, patch)
    editor.commit()
    return OK if places else None


def delete(ctx: Context, key: bytes, path: bytes) -> int:
    document = ctx.get(key, DOCUMENT)
    if document is None:
        return 0
    if path in ROOTS:
        return int(ctx.delete(key, DELETION_EVENT))
    editor = Editor(ctx, key, document, DELETION_EVENT)
    matches = keep_outermost(compile_path(path).find(editor.tree))
    siblings: dict[int, tuple[Json, set[str | int]]] = {}
    for match in matches:
        if match.parent is None:  # a filter has selected a scalar root
            return int(ctx.delete(key, DELETION_EVENT))
        container = match.parent.value
        siblings.setdefault(id(container), (container, set()))[1].add(match.key)
    for container, keys in siblings.values():
        editor.remove(container, keys)
    editor.commit()
    if matches and not editor.tree:
        ctx.delete(key, DELETION_EVENT)
    return len(matches)


def clear(ctx: Context, key: bytes, path: bytes) -> int:
    editor = open_editor(ctx, key)
    matches = keep_outermost(compile_path(path).find(editor.tree))
    targets = [match for match in matches if match.value and type(match.value) in CLEARED]
    for target in targets:
        editor.put(target, CLEARED[type(target.value)])
    editor.commit()
    return len(targets)


def _take_input_format(args: Arguments) -> None:
    args.expect(b"format")
    name = args.take()
    if name == b"BSON":
        raise ReplyError("REFUSED FORMAT BSON is not supported. Send the value as JSON.")
    if name not in (b"JSON", b"STRING"):
        raise ReplyError("ERR wrong format")


def _check_triplet(ctx: Context, key: bytes, path: bytes, text: bytes) -> bytes:
    """Check one write of JSON.MSET as JSON.SET would, and return the value's canonical text."""
    document = ctx.get(key, DOCUMENT)
    text = canonicalize(text)
    if path not in ROOTS:
        if document is None:
            raise ReplyError(NOT_AT_ROOT)
        _find_places(load_tree(ctx, document), path, deserialize(text), b"")
    return text


def _store(ctx: Context, key: bytes, path: bytes, text: bytes, condition: bytes = b"") -> bool:
    """Store canonical text at a path. Return False if the path or NX/XX allowed no write."""
    document = ctx.get(key, DOCUMENT)
    if document is None and condition == b"xx":
        return False
    if path in ROOTS:
        if document is not None and condition == b"nx":
            return False
        ctx.set(key, DOCUMENT, make_document(text))
        return True
    if document is None:
        raise ReplyError(NOT_AT_ROOT)
    editor = Editor(ctx, key, document)
    value = deserialize(text)
    places = _find_places(editor.tree, path, value, condition)
    for place in places:
        editor.put(place, value)
    editor.commit()
    return bool(places)


def _find_places(tree: Json, path: bytes, value: Json, condition: bytes) -> list[Match]:
    query = compile_path(path)
    places = [] if condition == b"nx" else keep_outermost(query.find(tree))
    if not places and condition != b"xx":
        places = query.find_new_member(tree)
    check_insertion(value, places)
    return places


def _apply_patch(editor: Editor, place: Match, patch: Json) -> None:
    """Merge a patch into a value as RFC 7396 says."""
    members = place.value
    if not (isinstance(patch, dict) and isinstance(members, dict)):
        editor.put(place, _drop_nulls(patch))
        return
    editor.remove(members, [name for name in patch if patch[name] is None and name in members])
    for name, child in patch.items():
        if child is not None:
            _apply_patch(editor, Match(members.get(name), place, name), child)


def _drop_nulls(patch: Json) -> Json:
    if not isinstance(patch, dict):
        return patch
    return {name: _drop_nulls(child) for name, child in patch.items() if child is not None}
