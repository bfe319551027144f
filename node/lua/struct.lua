-- The library `struct` for installations without a C compiler. struct.c has the same functions, and
-- more documentation.

local checks, numbers = ...
local floor, select, tonumber, unpack = math.floor, select, tonumber, unpack

local SIZES = { b = 1, B = 1, x = 1, h = 2, H = 2, f = 4, l = 8, L = 8, T = 8, d = 8 }
local SIGNED = { b = true, h = true, l = true, i = true }
local UNSIGNED = { B = true, H = true, L = true, T = true, I = true }

-- Return the state for parsing a format: its text, next position, byte order and alignment.
local function open_format(...)
    local text = checks.string(1, ...)
    return { text = text:match("^%Z*"), next = 1, big_endian = false, alignment = 1 }
end

local function read_count(format, standard)
    local digits = format.text:match("^%d+", format.next)
    if not digits then
        return standard
    end
    format.next = format.next + #digits
    local count = tonumber(digits, 10)
    if count >= 2 ^ 31 then
        checks.fail("integral size overflow")
    end
    return count
end

-- Return the next option character of a format and the option's size in bytes, or nil at the end.
local function read_option(format)
    if format.next > #format.text then
        return nil
    end
    local option = format.text:sub(format.next, format.next)
    format.next = format.next + 1
    local size = SIZES[option] or 0
    if option == "c" then
        size = read_count(format, 1)
    elseif option == "i" or option == "I" then
        size = read_count(format, 4)
        if size > 32 then
            checks.fail(("integral size %d is larger than limit of 32"):format(size))
        end
    end
    return option, size
end

local function intersect(first, second)
    local common, place = 0, 1
    while first > 0 and second > 0 do
        if first % 2 == 1 and second % 2 == 1 then
            common = common + place
        end
        first, second, place = floor(first / 2), floor(second / 2), place * 2
    end
    return common
end

-- Return how many bytes of padding are needed at `position` to align the value of a format option.
local function get_padding(format, position, option, size)
    if size == 0 or option == "c" then
        return 0
    end
    size = math.min(size, format.alignment)
    return intersect(size - intersect(position, size - 1), size - 1)
end

local function apply_control(format, option)
    if option == ">" then
        format.big_endian = true
    elseif option == "<" then
        format.big_endian = false
    elseif option == "!" then
        local alignment = read_count(format, 8)
        if math.frexp(alignment) ~= 0.5 then
            checks.fail(("alignment %d is not a power of 2"):format(alignment))
        end
        format.alignment = alignment
    elseif option ~= " " then
        checks.fail_argument(1, ("invalid format option '%s'"):format(option))
    end
end

-- Convert a number to a 64-bit integer as C does on x86-64, even if it is out of range, and return
-- its high and low 32-bit halves.
local function to_halves(value)
    if value < 0 or value ~= value then
        value = value >= -2 ^ 63 and -floor(-value) or -2 ^ 63
    else
        value = value < 2 ^ 64 and floor(value) or 0
    end
    return numbers.split(value)
end

local struct = {}

function struct.pack(...)
    local format = open_format(...)
    local parts, position, argument = {}, 0, 2
    local function add(text)
        parts[#parts + 1] = text
        position = position + #text
    end
    local arguments, given = { ... }, select("#", ...)
    local function take(check)
        argument = argument + 1
        -- Report a missing argument as nil rather than "no value", as the C version does.
        return check(argument - 1, unpack(arguments, 1, math.max(given, argument - 1)))
    end
    for option, size in read_option, format do
        add(("\0"):rep(get_padding(format, position, option, size)))
        local bytes
        if SIGNED[option] or UNSIGNED[option] then
            local high, low = to_halves(take(checks.number))
            bytes = ("\0"):rep(size - 8) .. numbers.to_bytes(high, low, math.min(size, 8))
        elseif option == "x" then
            bytes = "\0"
        elseif option == "f" then
            bytes = numbers.from_float(take(checks.number))
        elseif option == "d" then
            bytes = numbers.from_double(take(checks.number))
        elseif option == "c" or option == "s" then
            local text = take(checks.string)
            if #text < size then
                checks.fail_argument(argument, "string too short")
            end
            add((size == 0 and text or text:sub(1, size)) .. (option == "s" and "\0" or ""))
        else
            apply_control(format, option)
        end
        if bytes then
            add(format.big_endian and bytes or bytes:reverse())
        end
    end
    return table.concat(parts)
end

function struct.unpack(...)
    local format = open_format(...)
    local data = checks.string(2, ...)
    local position = select(3, ...) == nil and 1 or checks.integer(3, ...)
    if position == 0 then
        checks.fail_argument(3, "offset must be 1 or greater")
    end
    position = position - 1
    local results, count = {}, 0
    local function check_size(size)
        if position < 0 or position + size > #data then
            checks.fail_argument(2, "data string too short")
        end
    end
    for option, size in read_option, format do
        position = position + get_padding(format, position, option, size)
        check_size(size)
        if count + 4 > 8000 then
            checks.fail("stack overflow (too many results)")
        end
        local value
        if option == "c" then
            if size == 0 then
                size = tonumber(results[count])
                if not size then
                    checks.fail("format 'c0' needs a previous size")
                end
                size = numbers.join(to_halves(size))
                count = count - 1
                check_size(size)
            end
            value = data:sub(position + 1, position + size)
        elseif option == "s" then
            local last = data:find("%z", position + 1)
            if not last then
                checks.fail("unfinished string in data")
            end
            value = data:sub(position + 1, last - 1)
            size = #value + 1
        elseif SIGNED[option] or UNSIGNED[option] or option == "f" or option == "d" then
            local bytes = data:sub(position + 1, position + size)
            bytes = format.big_endian and bytes or bytes:reverse()
            local high, low = numbers.from_bytes(bytes, 1, size)
            if option == "f" then
                value = numbers.to_float(low)
            elseif option == "d" then
                value = numbers.to_double(high, low)
            elseif SIGNED[option] then
                value = numbers.join_signed(high, low, size)
            else
                value = numbers.join(high, low)
            end
        elseif option ~= "x" then
            apply_control(format, option)
        end
        if value then
            count = count + 1
            results[count] = value
        end
        position = position + size
    end
    results[count + 1] = position + 1
    return unpack(results, 1, count + 1)
end

function struct.size(...)
    local format = open_format(...)
    local position = 0
    for option, size in read_option, format do
        position = position + get_padding(format, position, option, size)
        if option == "s" or option == "c" and size == 0 then
            local name = option == "s" and "s" or "c0"
            checks.fail_argument(1, ("option '%s' has no fixed size"):format(name))
        elseif not option:find("%w") then
            apply_control(format, option)
        end
        position = position + size
    end
    return position
end

return struct
