-- The library `bit` for installations without a C compiler. bit.c has the same functions.

local checks = ...
local floor, select = math.floor, select

-- Return the argument at position `number` as an unsigned integer of 32 bits. Adding and
-- subtracting 2^52 + 2^51 rounds to the nearest integer, with ties to even.
local function check_bits(number, ...)
    local value = checks.number(number, ...)
    value = (value + 6755399441055744 - 6755399441055744) % 2 ^ 32
    return value == value and value or 0
end

local function to_signed(bits)
    return bits < 2 ^ 31 and bits or bits - 2 ^ 32
end

-- The bitwise AND of each pair of 4-bit numbers, at the index first * 16 + second.
local COMMON = {}
for first = 0, 15 do
    for second = 0, 15 do
        local common = 0
        for _, bit in ipairs({ 1, 2, 4, 8 }) do
            if first % (bit * 2) >= bit and second % (bit * 2) >= bit then
                common = common + bit
            end
        end
        COMMON[first * 16 + second] = common
    end
end

local function intersect(first, second)
    local common, place = 0, 1
    while first > 0 and second > 0 do
        local a, b = first % 16, second % 16
        common = common + COMMON[a * 16 + b] * place
        first, second, place = (first - a) / 16, (second - b) / 16, place * 16
    end
    return common
end

-- Return a function that folds all its arguments with `combine`.
local function combining(combine)
    return function(...)
        local bits = check_bits(1, ...)
        for number = select("#", ...), 2, -1 do
            bits = combine(bits, check_bits(number, ...))
        end
        return to_signed(bits)
    end
end

-- Return a function that shifts its first argument. The distance is the low five bits of the second
-- argument, and `shift` receives it as the factor 2 ^ distance.
local function shifting(shift)
    return function(...)
        local bits = check_bits(1, ...)
        return to_signed(shift(bits, 2 ^ (check_bits(2, ...) % 32)))
    end
end

local function rotate(bits, factor)
    return bits * factor % 2 ^ 32 + floor(bits * factor / 2 ^ 32)
end

local bit = {}

function bit.tobit(...)
    return to_signed(check_bits(1, ...))
end

function bit.bnot(...)
    return to_signed(2 ^ 32 - 1 - check_bits(1, ...))
end

function bit.bswap(...)
    local bits, swapped = check_bits(1, ...), 0
    for _ = 1, 4 do
        swapped = swapped * 256 + bits % 256
        bits = floor(bits / 256)
    end
    return to_signed(swapped)
end

bit.band = combining(intersect)
bit.bor = combining(function(a, b) return a + b - intersect(a, b) end)
bit.bxor = combining(function(a, b) return a + b - 2 * intersect(a, b) end)
bit.lshift = shifting(function(bits, factor) return bits * factor % 2 ^ 32 end)
bit.rshift = shifting(function(bits, factor) return floor(bits / factor) end)
bit.arshift = shifting(function(bits, factor) return floor(to_signed(bits) / factor) % 2 ^ 32 end)
bit.rol = shifting(rotate)
bit.ror = shifting(function(bits, factor) return rotate(bits, 2 ^ 32 / factor % (2 ^ 32 - 1)) end)

function bit.tohex(...)
    local bits = check_bits(1, ...)
    local count = select("#", ...) > 1 and to_signed(check_bits(2, ...)) or 8
    local text = (count < 0 and "%08X" or "%08x"):format(bits)
    count = math.abs(count)
    return count < 8 and text:sub(9 - count) or text
end

return bit
