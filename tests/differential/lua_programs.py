"""Generates small Lua programs that call the libraries of scripts, often with mistakes.

Each function returns an expression. `PROGRAMS` has one for each library.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from random import Random
from typing import Final

EDGES: Final = [2**bits for bits in (7, 8, 15, 16, 24, 31, 32, 40, 48)]
# bit.* says nothing about numbers outside of 2^51.
LARGE: Final = [2**53, 2**63, 2**64, 10**14, 10**15, 10**300]
# What programs are made of, apart from what they get right.
JUNK: Final = ["", "nil", "true", "{}", "'x'", "'12'", "'0x1f'", "tostring", "0/0", "1/0", "-1/0"]


def quote(data: bytes) -> str:
    """Return a string of Lua, in characters that a program may contain."""
    readable = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ{}[]:,. /+-!<>"
    return "'" + "".join(chr(c) if c in readable else f"\\{c:03}" for c in data) + "'"


def integer(draw: Random) -> int:
    """Return an integer, often beside a power of two."""
    if draw.random() < 0.4:
        return draw.randint(-20, 130)
    return draw.choice([1, -1]) * (draw.choice(EDGES) + draw.randint(-2, 2))


def number(draw: Random) -> str:
    """Return a number."""
    match draw.randrange(8):
        case 0:
            return f"{draw.choice([1, -1]) * draw.choice(LARGE)}"
        case 1:
            return f"{draw.uniform(-1000, 1000):.{draw.randint(1, 17)}g}"
        case 2:
            return f"{draw.uniform(-1, 1) * 10.0 ** draw.randint(-320, 308)!r}"
        case 3:
            return f"{integer(draw) + 0.5}"
        case _:
            return f"{integer(draw)}"


def text(draw: Random, longest: int = 65536) -> bytes:
    """Return a string with every kind of character that JSON treats in its own way."""
    if draw.random() < 0.02:
        return b"x" * draw.choice(
            [size for size in (31, 32, 255, 256, 65535, 65536) if size <= longest]
        )
    return bytes(draw.choices(b'abz09 "\\/\b\t\n\f\r\0\1\x1f\x7f\x80\xff', k=draw.randint(0, 8)))


def value(draw: Random, depth: int = 0) -> str:
    """Return any value, and sometimes one that a library refuses."""
    match draw.randrange(8 if depth < 4 else 4):
        case 0:
            return draw.choice(["true", "false", "cjson.null"])
        case 1:
            return draw.choice(JUNK[1:]) if draw.random() < 0.1 else "1"
        case 2:
            return quote(text(draw))
        case 3:
            return number(draw)
        case 4:
            key = draw.choice(["2", "3", "11", "30", "0", "-1", "1.5", "2^31", "2^32+1", "1/0"])
            return f"{{[{key}]={value(draw, depth + 1)},{value(draw, depth + 1)}}}"
        case 5:
            # Redis's Lua hashes long strings in its own way, which changes the order of fields.
            fields = (
                f"[{quote(text(draw, 31))}]={value(draw, depth + 1)}"
                for _ in range(draw.randint(0, 4))
            )
            return f"{{{','.join(fields)}}}"
        case _:
            count = draw.choice([0, 1, 2, 3] if depth else [0, 1, 2, 3, 15, 16, 17])
            items = (value(draw, depth + 1) for _ in range(count))
            return f"{{{','.join(items)}}}"


def arguments(draw: Random, *given: str) -> str:
    """Return the arguments, sometimes with one too many, one too few, or a wrong one."""
    words = list(given)
    if draw.random() < 0.1:
        words.append(draw.choice(JUNK[1:]))
    if words and draw.random() < 0.05:
        words.pop()
    if words and draw.random() < 0.05:
        words[draw.randrange(len(words))] = draw.choice(JUNK[1:])
    return ",".join(words)


def document(draw: Random, depth: int = 0) -> object:
    """Return a value of JSON."""
    match draw.randrange(8 if depth < 4 else 5):
        case 0:
            return draw.choice([True, False, None])
        case 1:
            return draw.randint(-(10**6), 10**6)
        case 2:
            return draw.uniform(-1, 1) * 10.0 ** draw.randint(-20, 20)
        case 3 | 4:
            return "".join(draw.choices('ab"\\/\n\x00é€😀', k=draw.randint(0, 6)))
        case 5 | 6:
            return [document(draw, depth + 1) for _ in range(draw.randint(0, 4))]
        case _:
            return {f"{draw.randrange(20)}": document(draw, depth + 1) for _ in range(3)}


def damage(draw: Random, data: bytes, fragments: list[bytes]) -> bytes:
    """Replace, remove or insert at a few places."""
    for _ in range(draw.choice([0, 0, 1, 2, 3])):
        start = draw.randint(0, len(data))
        end = start + draw.choice([0, 1, 2, len(data)])
        data = data[:start] + draw.choice(fragments) + data[end:]
    return data


JSON_FRAGMENTS: Final = [
    *(bytes([c]) for c in b' :,[]{}"\\01-+.\0\t\v\n'),
    *(rb"\u", rb"\ud83d", rb"\ude00", rb"\u00e9", rb"\x", b"", b"null", b"nul", b"true", b"fals"),
    *(b"01", b".5", b"1.", b"1.5e", b"e5", b"E+5", b"1e999", b"0x1F", b"0x1p4", b"-0"),
    *(b"nan", b"NaN", b"-nan", b"inf", b"Infinity", b"infi", b"123456789012345678"),
]


def json_program(draw: Random) -> str:
    """Return a call of cjson, with options set for this call only."""
    if draw.random() < 0.5:
        data = json.dumps(document(draw), ensure_ascii=draw.random() < 0.5).encode()
        call = f"decode({arguments(draw, quote(damage(draw, data, JSON_FRAGMENTS)))})"
    else:
        call = f"encode({arguments(draw, value(draw))})"
    if draw.random() < 0.6:
        return f"cjson.{call}"
    choice = draw.choice(["true", "false", "nil", "'on'", "'off'", "'null'", "'x'", "{}", "1"])
    count = draw.choice(["0", "1", "2", "3", "14", "15", "2.5", "'4'", "'x'", "nil", "2^31", "-1"])
    option = draw.choice(
        [
            f"encode_sparse_array({arguments(draw, choice, count, count)})",
            f"encode_max_depth({arguments(draw, count)})",
            f"decode_max_depth({arguments(draw, count)})",
            f"encode_number_precision({arguments(draw, count)})",
            f"encode_keep_buffer({arguments(draw, choice)})",
            f"encode_invalid_numbers({arguments(draw, choice)})",
            f"decode_invalid_numbers({arguments(draw, choice)})",
        ]
    )
    return f"(function() local json = cjson.new() return json.{option}, json.{call} end)()"


def msgpack_program(draw: Random) -> str:
    """Return a call of cmsgpack."""
    packed = f"cmsgpack.pack({','.join(value(draw) for _ in range(draw.randint(1, 3)))})"
    match draw.randrange(6):
        case 0:
            return f"cmsgpack.pack({arguments(draw, value(draw))})"
        case 1:
            data = packed
        case 2:
            data = f"{packed}:sub({draw.randint(1, 3)},{draw.randint(-5, 30)})"
        case _:
            first = draw.choice([draw.randrange(256), draw.randrange(0xC0, 0xE0)])
            rest = draw.choices([0, 0, 0, 1, 2, 3, 0x81, 0x92, 0xA1, 0xC0, 0xCB, 0xFF], k=12)
            data = quote(bytes([first, *rest[: draw.randint(0, 12)]]))
    limits = [f"{draw.randint(-1, 6)}" for _ in range(2)]
    return draw.choice(
        [
            f"cmsgpack.unpack({arguments(draw, data)})",
            f"cmsgpack.unpack_one({arguments(draw, data, limits[0])})",
            f"cmsgpack.unpack_limit({arguments(draw, data, *limits)})",
        ]
    )


def struct_program(draw: Random) -> str:
    """Return a call of struct."""
    options = [*"bBhHlLTiIfdsxc", *"bBhHiIsc", "c0", "i3", "I8", "i16", "I9", "!", "!2", "!4"]
    options += [">", "<", " ", "i33", "!3", "q", "=", "c2", "i0"]
    format_ = "".join(draw.choices(options, k=draw.randint(1, 6)))
    given = [draw.choice([number(draw), number(draw), quote(text(draw))]) for _ in format_]
    match draw.randrange(4):
        case 0:
            return f"struct.size({arguments(draw, quote(format_.encode()))})"
        case 1:
            data = bytes(draw.choices([0, 0, 1, 2, 3, 127, 128, 255], k=draw.randint(0, 40)))
            more = [f"{draw.randint(-1, 5)}"] if draw.random() < 0.3 else []
            words = arguments(draw, quote(format_.encode()), quote(data), *more)
            return f"struct.unpack({words})"
        case _:
            return f"struct.pack({arguments(draw, quote(format_.encode()), *given)})"


BIT_FUNCTIONS: Final = [
    *("tobit", "bnot", "bswap", "band", "bor", "bxor"),
    *("lshift", "rshift", "arshift", "rol", "ror", "tohex"),
]


def bit_program(draw: Random) -> str:
    """Return a call of bit."""
    given = [
        draw.choice([f"{integer(draw)}", f"{integer(draw) + 0.5}", f"{draw.uniform(-9, 9)}"])
        for _ in range(draw.randint(1, 3))
    ]
    name = draw.choice(BIT_FUNCTIONS)
    return f"bit.{name}({arguments(draw, *given)})"


def random_program(draw: Random) -> str:
    """Return calls of the random generator."""
    given = sorted(integer(draw) for _ in range(draw.choice([0, 1, 1, 2, 2, 2])))
    call = f"math.random({arguments(draw, *map(str, given))})"
    if draw.random() < 0.8:
        return call
    return f"math.randomseed({arguments(draw, number(draw))}), {call}, {call}"


PROGRAMS: Final[dict[str, Callable[[Random], str]]] = {
    "bit": bit_program,
    "cjson": json_program,
    "cmsgpack": msgpack_program,
    "random": random_program,
    "struct": struct_program,
}
