-- The library `cjson` for installations without a C compiler. cjson.c has the same functions, and
-- more documentation.

local checks = ...
local byte, char, find, format, gsub, match, sub =
    string.byte, string.char, string.find, string.format, string.gsub, string.match, string.sub
local concat, floor, next, rawget, select, tonumber, type =
    table.concat, math.floor, next, rawget, select, tonumber, type

local NULL = newproxy()
local STACK = 8000

-- Return the defaults of the options that scripts can set. The choices "off" and "on" are stored as
-- false and true, and "null" as a string.
local function get_standard_options()
    return {
        sparse_convert = false, sparse_ratio = 2, sparse_safe = 10,
        encode_depth = 1000, decode_depth = 1000,
        encode_invalid = false, decode_invalid = true,
        keep_buffer = true, precision = 14,
    }
end

-- Encoding.

local ESCAPES = {
    ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\127"] = "\\u007f",
    ["\b"] = "\\b", ["\t"] = "\\t", ["\n"] = "\\n", ["\f"] = "\\f", ["\r"] = "\\r",
}
for code = 0, 31 do
    ESCAPES[char(code)] = ESCAPES[char(code)] or format("\\u%04x", code)
end

local function encode_string(text)
    return '"' .. gsub(text, '[%z\1-\31"\\/\127]', ESCAPES) .. '"'
end

local FORMATS = {}
for precision = 1, 14 do
    FORMATS[precision] = "%." .. precision .. "g"
end

local function encode_number(options, number)
    if number ~= number or number == 1 / 0 or number == -1 / 0 then
        if not options.encode_invalid then
            checks.fail("Cannot serialise number: must not be NaN or Inf")
        elseif options.encode_invalid == "null" then
            return "null"
        end
        return number ~= number and "nan" or number > 0 and "inf" or "-inf"
    end
    return format(FORMATS[options.precision], number)
end

-- Return the length of an array, or 0 for a table that becomes an object.
local function measure_array(options, table)
    local last, count = 0, 0
    for key in next, table do
        if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then
            return 0
        end
        if key > last then
            last = key < 2 ^ 31 and key or -2 ^ 31
        end
        count = count + 1
    end
    local ratio = options.sparse_ratio
    if ratio > 0 and last > count * ratio and last > options.sparse_safe then
        if not options.sparse_convert then
            checks.fail("Cannot serialise table: excessively sparse array")
        end
        return 0
    end
    return last > 0 and last or 0
end

-- Append the encoding of a value to `parts`, which has `count` items, and return the new count.
-- `used` is the number of Lua stack slots that cjson.c would use here. It is counted so that this
-- version also fails if the nesting is too deep for that stack.
local function encode_value(options, parts, count, value, depth, used)
    local kind = type(value)
    if kind == "string" then
        parts[count + 1] = encode_string(value)
        return count + 1
    elseif kind == "number" then
        parts[count + 1] = encode_number(options, value)
        return count + 1
    elseif kind == "boolean" then
        parts[count + 1] = value and "true" or "false"
        return count + 1
    elseif kind == "nil" or value == NULL then
        parts[count + 1] = "null"
        return count + 1
    elseif kind ~= "table" then
        checks.fail(format("Cannot serialise %s: type not supported", kind))
    end
    depth = depth + 1
    if depth > options.encode_depth or used + 3 > STACK then
        checks.fail(format("Cannot serialise, excessive nesting (%d)", depth))
    end
    local elements = measure_array(options, value)
    if elements > 0 then
        for i = 1, elements do
            parts[count + 1] = i == 1 and "[" or ","
            count = encode_value(options, parts, count + 1, rawget(value, i), depth, used + 1)
        end
        parts[count + 1] = "]"
        return count + 1
    end
    local before = "{"
    for key, element in next, value do
        local kind_of_key = type(key)
        if kind_of_key == "string" then
            key = encode_string(key)
        elseif kind_of_key == "number" then
            key = '"' .. encode_number(options, key) .. '"'
        else
            checks.fail(format(
                "Cannot serialise %s: table key must be a number or string", kind_of_key))
        end
        parts[count + 1], parts[count + 2], parts[count + 3] = before, key, ":"
        count = encode_value(options, parts, count + 3, element, depth, used + 2)
        before = ","
    end
    parts[count + 1] = before == "{" and "{}" or "}"
    return count + 1
end

-- Decoding. A token is returned as its kind, its value, and the position after it. For an invalid
-- token, the value is the reason, and the position is where the error is.

local MARKS = {
    ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END",
    [":"] = "T_COLON", [","] = "T_COMMA", [""] = "T_END", ["\0"] = "T_END",
}
local CHARACTERS = {
    ['"'] = '"', ["\\"] = "\\", ["/"] = "/",
    b = "\b", f = "\f", n = "\n", r = "\r", t = "\t",
}
local INVALID = "invalid"

local function read_hex(text, position)
    local digits = match(text, "^\\u(%x%x%x%x)", position)
    return digits and tonumber(digits, 16)
end

-- Return the character of a \u escape as UTF-8 and the position after it, or nil if the escape is
-- invalid.
local function read_unicode(text, position)
    local code = read_hex(text, position)
    position = position + 6
    if not code then
        return nil
    elseif code >= 0xd800 and code < 0xe000 then
        local second = code < 0xdc00 and read_hex(text, position)
        if not second or second < 0xdc00 or second >= 0xe000 then
            return nil
        end
        code = 0x10000 + (code - 0xd800) * 0x400 + second - 0xdc00
        position = position + 6
    end
    if code < 0x80 then
        return char(code), position
    elseif code < 0x800 then
        return char(0xc0 + floor(code / 64), 0x80 + code % 64), position
    elseif code < 0x10000 then
        return char(
            0xe0 + floor(code / 4096), 0x80 + floor(code / 64) % 64, 0x80 + code % 64), position
    end
    return char(
        0xf0 + floor(code / 262144), 0x80 + floor(code / 4096) % 64,
        0x80 + floor(code / 64) % 64, 0x80 + code % 64), position
end

local function read_string(text, position)
    local start = position + 1
    local stop = find(text, '["\\%z]', start)
    if stop and byte(text, stop) == 34 then
        return "T_STRING", sub(text, start, stop - 1), stop + 1
    end
    local parts = {}
    while stop and byte(text, stop) == 92 do
        parts[#parts + 1] = sub(text, start, stop - 1)
        local letter = sub(text, stop + 1, stop + 1)
        local character
        if letter == "u" then
            character, start = read_unicode(text, stop)
            if not character then
                return INVALID, "invalid unicode escape code", stop
            end
        else
            character, start = CHARACTERS[letter], stop + 2
            if not character then
                return INVALID, "invalid escape code", stop
            end
        end
        parts[#parts + 1] = character
        stop = find(text, '["\\%z]', start)
    end
    if not stop or byte(text, stop) == 0 then
        return INVALID, "unexpected end of string", stop or #text + 1
    end
    parts[#parts + 1] = sub(text, start, stop - 1)
    return "T_STRING", concat(parts), stop + 1
end

-- The forms of numbers that strtod reads, the longest first.
local NUMBERS = {
    "^[+-]?0[xX]%x+%.?%x*[pP][+-]?%d+", "^[+-]?0[xX]%.%x+[pP][+-]?%d+",
    "^[+-]?0[xX]%x+%.?%x*", "^[+-]?0[xX]%.%x+",
    "^[+-]?%d+%.?%d*[eE][+-]?%d+", "^[+-]?%.%d+[eE][+-]?%d+",
    "^[+-]?%d+%.?%d*", "^[+-]?%.%d+",
    "^[+-]?[iI][nN][fF][iI][nN][iI][tT][yY]", "^[+-]?[iI][nN][fF]",
    "^[+-]?[nN][aA][nN]%([%w_]*%)", "^[+-]?[nN][aA][nN]",
}

local function read_number(options, text, position)
    -- Most numbers are integers.
    local digits = match(text, "^-?[1-9]%d*", position)
    if digits and not find(text, "^[.eE%d]", position + #digits) then
        return "T_NUMBER", tonumber(digits), position + #digits
    end
    if not options.decode_invalid
        and (find(text, "^-?0[%dxX]", position) or not find(text, "^-?[%d.]", position)) then
        return INVALID, "invalid number", position
    end
    for _, pattern in ipairs(NUMBERS) do
        local number = match(text, pattern, position)
        if number then
            local word = match(number, "^[+-]?([iInN])")
            local value
            if word then
                value = (word == "i" or word == "I") and 1 / 0 or -(0 / 0)
                value = byte(number) == 45 and -value or value
            elseif find(number, "^[+-]?0[xX]") then
                -- tonumber() reads a hexadecimal integer as unsigned.
                value = tonumber((gsub(number, "^[+-]", "")))
                value = byte(number) == 45 and -value or value
            else
                value = tonumber(number)
            end
            return "T_NUMBER", value, position + #number
        end
    end
    return INVALID, "invalid number", position
end

local WORDS = { t = "true", f = "false", n = "null" }
local WORD_KINDS = { t = "T_BOOLEAN", f = "T_BOOLEAN", n = "T_NULL" }
local WORD_VALUES = { t = true, f = false, n = NULL }

-- Return the next token's kind and value, the position after it, and the position where it starts.
local function read_token(options, text, position)
    position = find(text, "[^ \t\r\n]", position) or #text + 1
    local first = sub(text, position, position)
    if MARKS[first] then
        return MARKS[first], nil, position + 1, position
    elseif first == '"' then
        local kind, value, after = read_string(text, position)
        return kind, value, after, kind == INVALID and after or position
    end
    local word = options.decode_invalid and sub(text, position, position + 2):lower()
    if find(first, "[%d-]") or word and (first == "+" or word == "inf" or word == "nan") then
        local kind, value, after = read_number(options, text, position)
        return kind, value, after, position
    end
    word = WORDS[first]
    if word and sub(text, position, position + #word - 1) == word then
        return WORD_KINDS[first], WORD_VALUES[first], position + #word, position
    end
    return INVALID, "invalid token", position, position
end

local function refuse_token(expected, kind, value, position)
    checks.fail(format("Expected %s but found %s at character %d",
        expected, kind == INVALID and value or kind, position))
end

local decode_value

-- Decode an object whose opening brace has been read. Return the object and the position after it.
local function decode_object(options, text, after, depth, used)
    local object = {}
    local kind, key, position
    kind, key, after, position = read_token(options, text, after)
    if kind == "T_OBJ_END" then
        return object, after
    end
    while true do
        if kind ~= "T_STRING" then
            refuse_token("object key string", kind, key, position)
        end
        local value
        kind, value, after, position = read_token(options, text, after)
        if kind ~= "T_COLON" then
            refuse_token("colon", kind, value, position)
        end
        object[key], after = decode_value(
            options, text, depth, used + 2, read_token(options, text, after))
        kind, value, after, position = read_token(options, text, after)
        if kind == "T_OBJ_END" then
            return object, after
        elseif kind ~= "T_COMMA" then
            refuse_token("comma or object end", kind, value, position)
        end
        kind, key, after, position = read_token(options, text, after)
    end
end

local function decode_array(options, text, after, depth, used)
    local array, count = {}, 0
    local kind, value, position
    kind, value, after, position = read_token(options, text, after)
    if kind == "T_ARR_END" then
        return array, after
    end
    while true do
        count = count + 1
        array[count], after = decode_value(
            options, text, depth, used + 1, kind, value, after, position)
        kind, value, after, position = read_token(options, text, after)
        if kind == "T_ARR_END" then
            return array, after
        elseif kind ~= "T_COMMA" then
            refuse_token("comma or array end", kind, value, position)
        end
        kind, value, after, position = read_token(options, text, after)
    end
end

-- Return the value that begins with a token, and the position after that value. The last four
-- parameters are the token, as read_token returns it.
function decode_value(options, text, depth, used, kind, value, after, position)
    if kind == "T_STRING" or kind == "T_NUMBER" or kind == "T_BOOLEAN" or kind == "T_NULL" then
        return value, after
    elseif kind ~= "T_OBJ_BEGIN" and kind ~= "T_ARR_BEGIN" then
        refuse_token("value", kind, value, position)
    end
    local is_object = kind == "T_OBJ_BEGIN"
    depth = depth + 1
    if depth > options.decode_depth or used + (is_object and 3 or 2) > STACK then
        checks.fail(format(
            "Found too many nested data structures (%d) at character %d", depth, position))
    end
    return (is_object and decode_object or decode_array)(options, text, after, depth, used)
end

-- Option setters. Each setter changes the options that it is given, and returns the current values
-- of all options that it controls.

local function take_arguments(maximum, ...)
    if select("#", ...) > maximum then
        checks.fail_argument(maximum + 1, "found too many arguments")
    end
    return ...
end

local function set_integer(options, name, minimum, maximum, number, ...)
    if select(number, ...) ~= nil then
        local value = checks.int(number, ...)
        if value < minimum or value > maximum then
            checks.fail_argument(1, format("expected integer between %d and %d", minimum, maximum))
        end
        options[name] = value
    end
    return options[name]
end

local function set_choice(options, name, words, number, ...)
    local value = select(number, ...)
    if type(value) == "boolean" then
        options[name] = value
    elseif value ~= nil then
        local word = checks.string(number, ...)
        if words[word] == nil then
            checks.fail_argument(number, format("invalid option '%s'", word))
        end
        options[name] = words[word]
    end
    return options[name]
end

local SWITCH = { off = false, on = true }
local SWITCH_OR_NULL = { off = false, on = true, null = "null" }

local function new()
    local options = get_standard_options()
    local cjson = { _NAME = "cjson", _VERSION = "2.1.0", null = NULL }

    function cjson.new()
        return new()
    end

    local function define_integer_option(field, name, minimum, maximum)
        cjson[name] = function(...)
            return (set_integer(options, field, minimum, maximum, 1, take_arguments(1, ...)))
        end
    end

    local function define_choice_option(field, name, words)
        cjson[name] = function(...)
            return (set_choice(options, field, words, 1, take_arguments(1, ...)))
        end
    end

    define_integer_option("encode_depth", "encode_max_depth", 1, 2 ^ 31 - 1)
    define_integer_option("decode_depth", "decode_max_depth", 1, 2 ^ 31 - 1)
    define_integer_option("precision", "encode_number_precision", 1, 14)
    define_choice_option("keep_buffer", "encode_keep_buffer", SWITCH)
    define_choice_option("encode_invalid", "encode_invalid_numbers", SWITCH_OR_NULL)
    define_choice_option("decode_invalid", "decode_invalid_numbers", SWITCH)

    function cjson.encode_sparse_array(...)
        take_arguments(3, ...)
        local convert = set_choice(options, "sparse_convert", SWITCH, 1, ...)
        local ratio = set_integer(options, "sparse_ratio", 0, 2 ^ 31 - 1, 2, ...)
        return convert, ratio, set_integer(options, "sparse_safe", 0, 2 ^ 31 - 1, 3, ...)
    end

    function cjson.encode(...)
        if select("#", ...) ~= 1 then
            checks.fail_argument(1, "expected 1 argument")
        end
        local parts = {}
        encode_value(options, parts, 0, (...), 0, 1)
        return concat(parts)
    end

    function cjson.decode(...)
        if select("#", ...) ~= 1 then
            checks.fail_argument(1, "expected 1 argument")
        end
        local text = checks.string(1, ...)
        if #text >= 2 and (byte(text) == 0 or byte(text, 2) == 0) then
            checks.fail("JSON parser does not support UTF-16 or UTF-32")
        end
        local result, after = decode_value(options, text, 0, 1, read_token(options, text, 1))
        local kind, value, _, position = read_token(options, text, after)
        if kind ~= "T_END" then
            refuse_token("the end", kind, value, position)
        end
        return result
    end

    return cjson
end

return new()
