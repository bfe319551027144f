-- Conversions between numbers and bytes. A 64-bit integer is represented as two unsigned 32-bit
-- halves, because a Lua number has only 53 bits of precision.

local byte, char, floor, frexp, ldexp = string.byte, string.char, math.floor, math.frexp, math.ldexp

local numbers = {}

-- Return the high and low 32-bit halves of an integer from -2^63 up to 2^64.
function numbers.split(value)
    return floor(value / 2 ^ 32) % 2 ^ 32, value % 2 ^ 32
end

function numbers.join(high, low)
    return high * 2 ^ 32 + low
end

-- Join two 32-bit halves into a signed integer of `size` bytes. For more than eight bytes, Redis
-- finds the sign bit with a shift by more than 63 bits. x86-64 takes that distance modulo 64, and
-- so does this function.
function numbers.join_signed(high, low, size)
    local sign = 2 ^ ((size * 8 - 1) % 64)
    if sign < 2 ^ 32 then
        return (high > 0 or low >= sign) and low % sign - sign or low
    end
    sign = sign / 2 ^ 32
    return (high >= sign and high % sign - sign or high) * 2 ^ 32 + low
end

-- Return the low `size` bytes of a 64-bit integer, up to eight, in big-endian order.
function numbers.to_bytes(high, low, size)
    local text = char(
        floor(high / 2 ^ 24), floor(high / 2 ^ 16) % 256, floor(high / 2 ^ 8) % 256, high % 256,
        floor(low / 2 ^ 24), floor(low / 2 ^ 16) % 256, floor(low / 2 ^ 8) % 256, low % 256)
    return text:sub(9 - size)
end

-- Return the high and low 32-bit halves of the big-endian integer in the bytes from `first` to
-- `last`. Only the last eight bytes are used.
function numbers.from_bytes(text, first, last)
    local high, low = 0, 0
    for i = first, last do
        high = (high * 256 + floor(low / 2 ^ 24)) % 2 ^ 32
        low = low % 2 ^ 24 * 256 + byte(text, i)
    end
    return high, low
end

-- Round to the nearest integer, with ties to even.
local function round(value)
    local whole = floor(value)
    local rest = value - whole
    if rest > 0.5 or rest == 0.5 and whole % 2 == 1 then
        return whole + 1
    end
    return whole
end

-- Return the sign, exponent and fraction fields of a number in an IEEE 754 format.
local function to_fields(value, fraction_bits, max_exponent)
    local sign = (value < 0 or value == 0 and 1 / value < 0) and 1 or 0
    if value ~= value then
        return 1, max_exponent, 2 ^ (fraction_bits - 1)
    elseif value == 0 then
        return sign, 0, 0
    elseif value == 1 / 0 or value == -1 / 0 then
        return sign, max_exponent, 0
    end
    local fraction, exponent = frexp(value < 0 and -value or value)
    exponent = exponent + (max_exponent - 1) / 2 - 1
    if exponent <= 0 then -- A subnormal number.
        fraction, exponent = round(ldexp(fraction, fraction_bits + exponent)), 0
    else
        fraction = round((fraction * 2 - 1) * 2 ^ fraction_bits)
    end
    if fraction == 2 ^ fraction_bits then -- Rounded up to the next power of two.
        fraction, exponent = 0, exponent + 1
    end
    if exponent >= max_exponent then
        return sign, max_exponent, 0
    end
    return sign, exponent, fraction
end

-- Return the number that has these IEEE 754 fields.
local function from_fields(sign, exponent, fraction, fraction_bits, max_exponent)
    local value
    if exponent == max_exponent then
        value = fraction == 0 and 1 / 0 or 0 / 0
    elseif exponent == 0 then
        value = ldexp(fraction, 1 - (max_exponent - 1) / 2 - fraction_bits)
    else
        value = ldexp(1 + fraction / 2 ^ fraction_bits, exponent - (max_exponent - 1) / 2)
    end
    return sign == 1 and -value or value
end

-- Return a number as the eight bytes of a big-endian double.
function numbers.from_double(value)
    local sign, exponent, fraction = to_fields(value, 52, 2047)
    return numbers.to_bytes(
        sign * 2 ^ 31 + exponent * 2 ^ 20 + floor(fraction / 2 ^ 32), fraction % 2 ^ 32, 8)
end

-- Return the nearest single-precision float as four big-endian bytes.
function numbers.from_float(value)
    local sign, exponent, fraction = to_fields(value, 23, 255)
    return numbers.to_bytes(0, sign * 2 ^ 31 + exponent * 2 ^ 23 + fraction, 4)
end

function numbers.to_double(high, low)
    return from_fields(floor(high / 2 ^ 31), floor(high / 2 ^ 20) % 2 ^ 11,
        high % 2 ^ 20 * 2 ^ 32 + low, 52, 2047)
end

function numbers.to_float(low)
    return from_fields(floor(low / 2 ^ 31), floor(low / 2 ^ 23) % 2 ^ 8, low % 2 ^ 23, 23, 255)
end

return numbers
