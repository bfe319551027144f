-- The library `cmsgpack` for installations without a C compiler. cmsgpack.c has the same functions.

local checks, numbers = ...
local byte, char, concat, floor, next, select, type, unpack =
    string.byte, string.char, table.concat, math.floor, next, select, type, unpack
local to_bytes, split = numbers.to_bytes, numbers.split

local MAX_NESTING = 16
-- The number of slots on Lua's stack. Each argument and each result takes one slot.
local STACK = 8000

local function pack_integer(first, value, size)
    return char(first) .. to_bytes(0, value, size)
end

local function pack_number(value)
    if value >= 0 and value < 128 and value % 1 == 0 then
        return char(value)
    elseif value >= -2 ^ 63 and value < 2 ^ 63 and value % 1 == 0 then
        local high, low = split(value)
        if value >= 0 then
            if value < 2 ^ 8 then
                return pack_integer(0xcc, value, 1)
            elseif value < 2 ^ 16 then
                return pack_integer(0xcd, value, 2)
            elseif value < 2 ^ 32 then
                return pack_integer(0xce, value, 4)
            end
            return "\207" .. to_bytes(high, low, 8)
        elseif value >= -32 then
            return char(value + 256)
        elseif value >= -2 ^ 7 then
            return pack_integer(0xd0, low, 1)
        elseif value >= -2 ^ 15 then
            return pack_integer(0xd1, low, 2)
        elseif value >= -2 ^ 31 then
            return pack_integer(0xd2, low, 4)
        end
        return "\211" .. to_bytes(high, low, 8)
    end
    local single = numbers.from_float(value)
    if numbers.to_float(select(2, numbers.from_bytes(single, 1, 4))) == value then
        return "\202" .. single
    end
    return "\203" .. numbers.from_double(value)
end

local function pack_string(text)
    local length = #text
    if length < 32 then
        return char(0xa0 + length) .. text
    elseif length < 2 ^ 8 then
        return pack_integer(0xd9, length, 1) .. text
    elseif length < 2 ^ 16 then
        return pack_integer(0xda, length, 2) .. text
    end
    return pack_integer(0xdb, length, 4) .. text
end

local function pack_length(few, first, length)
    if length < 16 then
        return char(few + length)
    elseif length < 2 ^ 16 then
        return pack_integer(first, length, 2)
    end
    return pack_integer(first + 1, length, 4)
end

-- Return how many elements a table has, and whether it is an array, that is, whether its keys count
-- up from 1.
local function count_elements(table)
    local count, last, is_array = 0, 0, true
    for key in next, table do
        count = count + 1
        if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then
            is_array = false
        elseif key > last then
            last = key
        end
    end
    return count, is_array and last == count
end

-- Append the encoding of a value to `parts`, which has `count` items, and return the new count.
local function pack_value(parts, count, value, nested)
    local kind = type(value)
    count = count + 1
    if kind == "string" then
        parts[count] = pack_string(value)
    elseif kind == "number" then
        parts[count] = pack_number(value)
    elseif kind == "boolean" then
        parts[count] = value and "\195" or "\194"
    elseif kind ~= "table" or nested == MAX_NESTING then
        parts[count] = "\192"
    else
        local length, is_array = count_elements(value)
        if is_array then
            parts[count] = pack_length(0x90, 0xdc, length)
            for i = 1, length do
                count = pack_value(parts, count, rawget(value, i), nested + 1)
            end
        else
            parts[count] = pack_length(0x80, 0xde, length)
            for key, element in next, value do
                count = pack_value(parts, count, key, nested + 1)
                count = pack_value(parts, count, element, nested + 1)
            end
        end
    end
    return count
end

local unpack_value

-- Return the high and low halves of the big-endian integer from `position` to before `after`.
local function read_integer(data, position, after)
    if after > #data + 1 then
        checks.fail("Missing bytes in input.")
    end
    return numbers.from_bytes(data, position, after - 1)
end

local function unpack_string(data, position, length)
    local after = position + length
    if after > #data + 1 then
        checks.fail("Missing bytes in input.")
    end
    return data:sub(position, after - 1), after
end

local function unpack_array(data, position, length, used)
    local array = {}
    for i = 1, length do
        if used + 2 > STACK then
            checks.fail("stack overflow (in function mp_decode_to_lua_array)")
        end
        array[i], position = unpack_value(data, position, used + 2)
    end
    return array, position
end

local function unpack_map(data, position, length, used)
    local map = {}
    for _ = 1, length do
        local key, value
        key, position = unpack_value(data, position, used + 1)
        value, position = unpack_value(data, position, used + 2)
        if key == nil or key ~= key then
            error(key == nil and "table index is nil" or "table index is NaN", 0)
        end
        map[key] = value
    end
    return map, position
end

-- Return the value at a position, and the position after it. `used` is the number of Lua stack
-- slots that cmsgpack.c would use here. It is counted so that this version also fails if the
-- nesting is too deep for that stack.
function unpack_value(data, position, used)
    if used + 1 > STACK then
        checks.fail("stack overflow (too many return values at once; " ..
            "use unpack_one or unpack_limit instead.)")
    end
    local first = byte(data, position)
    if not first then
        checks.fail("Missing bytes in input.")
    end
    position = position + 1
    if first < 0x80 then
        return first, position
    elseif first < 0x90 then
        return unpack_map(data, position, first - 0x80, used)
    elseif first < 0xa0 then
        return unpack_array(data, position, first - 0x90, used)
    elseif first < 0xc0 then
        return unpack_string(data, position, first - 0xa0)
    elseif first >= 0xe0 then
        return first - 256, position
    elseif first == 0xc0 then
        return nil, position
    elseif first == 0xc2 or first == 0xc3 then
        return first == 0xc3, position
    elseif first < 0xca or first > 0xd3 and first < 0xd9 then
        checks.fail("Bad data format in input.")
    elseif first == 0xca then
        local _, low = read_integer(data, position, position + 4)
        return numbers.to_float(low), position + 4
    elseif first == 0xcb then
        return numbers.to_double(read_integer(data, position, position + 8)), position + 8
    elseif first < 0xd4 then
        local size = 2 ^ (first % 4)
        local high, low = read_integer(data, position, position + size)
        if first >= 0xd0 or size == 8 then -- Redis reads all integers of eight bytes as signed.
            return numbers.join_signed(high, low, size), position + size
        end
        return low, position + size
    end
    local size = first < 0xdc and 2 ^ (first - 0xd9) or 2 ^ (first % 2 + 1)
    local _, length = read_integer(data, position, position + size)
    position = position + size
    if first < 0xdc then
        return unpack_string(data, position, length)
    elseif first < 0xde then
        return unpack_array(data, position, length, used)
    end
    return unpack_map(data, position, length, used)
end

-- Unpack up to `limit` values, starting at `offset`. Return the offset of the next value (-1 at the
-- end of the input), followed by the values. If `limit` and `offset` are both 0, return all values,
-- without an offset.
local function unpack_from(data, limit, offset)
    if offset < 0 or limit < 0 then
        checks.fail(("Invalid request to unpack with offset of %d and limit of %d."):format(
            checks.to_int(offset), #data))
    elseif offset > #data then
        checks.fail(("Start offset %d greater than input length %d."):format(
            checks.to_int(offset), #data))
    end
    local all = limit == 0 and offset == 0
    local results, count, position = {}, 0, offset + 1
    while position <= #data and (all or count < limit) do
        -- The 4 reserves stack slots, because Lua's unpack() below needs a few more of them than
        -- cmsgpack.c does.
        results[count + 1], position = unpack_value(data, position, count + 4)
        count = count + 1
    end
    if all then
        return unpack(results, 1, count)
    end
    return position > #data and -1 or position - 1, unpack(results, 1, count)
end

local function optional_integer(number, ...)
    return select(number, ...) == nil and 0 or checks.integer(number, ...)
end

local cmsgpack = {
    _NAME = "cmsgpack",
    _VERSION = "lua-cmsgpack 0.4.0",
    _COPYRIGHT = "Copyright (C) 2012, Salvatore Sanfilippo",
    _DESCRIPTION = "MessagePack C implementation for Lua",
}

function cmsgpack.pack(...)
    if select("#", ...) == 0 then
        checks.fail_argument(0, "MessagePack pack needs input.")
    end
    local parts, count = {}, 0
    for i = 1, select("#", ...) do
        count = pack_value(parts, count, (select(i, ...)), 0)
    end
    return concat(parts)
end

function cmsgpack.unpack(...)
    return unpack_from(checks.string(1, ...), 0, 0)
end

function cmsgpack.unpack_one(...)
    local offset = optional_integer(2, ...)
    return unpack_from(checks.string(1, ...), 1, offset)
end

function cmsgpack.unpack_limit(...)
    local limit, offset = checks.integer(2, ...), optional_integer(3, ...)
    return unpack_from(checks.string(1, ...), limit, offset)
end

return cmsgpack
