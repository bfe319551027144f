-- Argument checks for the libraries that are written in Lua. Their errors have the same messages
-- and source positions as the errors of C functions.

local error, floor, getinfo, select, tonumber, tostring, type =
    error, math.floor, debug.getinfo, select, tonumber, tostring, type

local LIBRARIES = {
    ["=bit"] = true, ["=checks"] = true, ["=cjson"] = true, ["=cmsgpack"] = true,
    ["=numbers"] = true, ["=portable"] = true, ["=struct"] = true, ["=(tail call)"] = true,
}

-- Return the stack level of the library function that the script has called, relative to the caller
-- of this function.
local function find_entry()
    local level = 2
    while true do
        local info = getinfo(level + 1, "S")
        if not info or not LIBRARIES[info.source] then
            return level - 1
        end
        level = level + 1
    end
end

local checks = {}

-- Raise an error that is attributed to the line where the script called the library.
function checks.fail(message)
    local info = getinfo(find_entry() + 1, "Sl")
    if info and info.currentline > 0 then
        message = info.short_src .. ":" .. info.currentline .. ": " .. message
    end
    error(message, 0)
end

function checks.fail_argument(number, message)
    local info = getinfo(find_entry(), "n")
    local name = info.namewhat ~= "" and info.name or "?"
    checks.fail(("bad argument #%d to '%s' (%s)"):format(number, name, message))
end

local function fail_type(number, expected, ...)
    local got = select("#", ...) < number and "no value" or type((select(number, ...)))
    checks.fail_argument(number, expected .. " expected, got " .. got)
end

-- Return the argument at position `number`, which must be a number or a numeric string.
function checks.number(number, ...)
    local value = select(number, ...)
    if type(value) ~= "number" then
        value = type(value) == "string" and tonumber(value)
        if not value then
            fail_type(number, "number", ...)
        end
    end
    return value
end

-- Return the argument at position `number`, truncated to an integer. NaN and numbers that do not
-- fit into 64 bits become -2^63.
function checks.integer(number, ...)
    local value = checks.number(number, ...)
    if value ~= value or value >= 2 ^ 63 or value < -2 ^ 63 then
        return -2 ^ 63
    end
    return value < 0 and -floor(-value) or floor(value)
end

-- Wrap an integer to signed 32 bits.
function checks.to_int(value)
    value = value % 2 ^ 32
    return value < 2 ^ 31 and value or value - 2 ^ 32
end

function checks.int(number, ...)
    return checks.to_int(checks.integer(number, ...))
end

-- Return the argument at position `number` as a string. It must be a string or a number.
function checks.string(number, ...)
    local value = select(number, ...)
    if type(value) ~= "string" then
        if type(value) ~= "number" then
            fail_type(number, "string", ...)
        end
        value = tostring(value)
    end
    return value
end

function checks.table(number, ...)
    if type((select(number, ...))) ~= "table" then
        fail_type(number, "table", ...)
    end
end

return checks
