-- The fallbacks of seal.c and random.c, for installations without a C compiler.
--
-- The fallbacks give the same results, but are slower. There is one difference, because Lua
-- discards the caller's frame in a tail call: if a script returns a failing call directly, the
-- error lacks its position, and a "bad argument" error lacks the function's name.
--
-- The argument is a function that runs a Lua file of this folder and returns its result.

local run = ...
local error, floor, pcall, select, setfenv, tonumber, type =
    error, math.floor, pcall, select, setfenv, tonumber, type
local gsub, match = string.gsub, string.match

local checks = run("checks")
local numbers = run("numbers")
local guards = {
    bit = run("bit", checks),
    cjson = run("cjson", checks),
    cmsgpack = run("cmsgpack", checks, numbers),
    machine = run("machine"),
    struct = run("struct", checks, numbers),
}

-- The 48-bit state of the random generator, split into two 24-bit halves so that multiplying them
-- stays within the 53 bits of precision of a Lua number.
local high, low = 0x1234ab, 0xcd330e

function guards.random(...)
    -- The multiplier 0x5deece66d is split into the halves 0x5de and 0xece66d.
    local product = low * 0xece66d + 11
    high = (high * 0xece66d + low * 0x5de + floor(product / 2 ^ 24)) % 2 ^ 24
    low = product % 2 ^ 24
    local part = floor((high * 2 ^ 24 + low) / 2 ^ 17) % (2 ^ 31 - 1) / (2 ^ 31 - 1)
    local count = select("#", ...)
    if count == 0 then
        return part
    elseif count > 2 then
        checks.fail("wrong number of arguments")
    end
    local first, last = 1, checks.int(1, ...)
    if count == 2 then
        first, last = last, checks.int(2, ...)
    end
    if first > last then
        checks.fail_argument(count, "interval is empty")
    end
    local size = last - first + 1
    return floor(part * (size < 2 ^ 31 and size or size - 2 ^ 32)) + first
end

function guards.randomseed(...)
    local seed = checks.int(1, ...) % 2 ^ 32
    high, low = floor(seed / 2 ^ 8), seed % 2 ^ 8 * 2 ^ 16 + 0x330e
end

-- Return the results of a standard function that was called through pcall, or raise its error
-- again. pcall leaves the position and the function's name out of the error, so add them here.

local function finish(name, succeeded, ...)
    if succeeded then
        return ...
    end
    local problem = ...
    -- Match Lua's own errors: "bad argument ...", "cannot change ...", "reader function ...", "too
    -- many ..." and "wrong number ...".
    if type(problem) == "string" and problem:find("^[bcrtw][^:]+$") then
        checks.fail((problem:gsub("'%?'", "'" .. name .. "'", 1)))
    end
    error(problem, 0)
end

function guards.reading(original, views, name)
    return function(...)
        local view = ...
        if views[view] then
            return original(views[view], select(2, ...))
        end
        return finish(name, pcall(original, ...))
    end
end

function guards.writing(original, views, name)
    return function(...)
        local view = ...
        if views[view] then
            error("Attempt to modify a readonly table", 0)
        end
        return finish(name, pcall(original, ...))
    end
end

function guards.pairing(original, views, guarded)
    return function(...)
        local table = ...
        if type(table) ~= "table" then
            checks.table(1, ...)
        end
        return views[table] and guarded or original, table, nil
    end
end

function guards.unpacking(original)
    return function(...)
        local list, first, last = ...
        if type(list) == "table" then
            first = tonumber(first) and checks.int(2, ...) or 1
            last = tonumber(last) and checks.int(3, ...) or #list
            if last - first >= 2 ^ 31 - 1 then
                checks.fail("too many results to unpack")
            end
        end
        return finish("unpack", pcall(original, ...))
    end
end

-- The first two words of each error that pattern matching can raise.
local MATCH_ERRORS = {
    ["bad argument"] = true, ["invalid capture"] = true, ["invalid pattern"] = true,
    ["invalid replacement"] = true, ["malformed pattern"] = true, ["too many"] = true,
    ["unbalanced pattern"] = true, ["unfinished capture"] = true,
}
local MATCH_FRAME = 256 -- bytes of C stack per level of pattern matching, as in seal.c

local function finish_match(name, succeeded, ...)
    if succeeded then
        return ...
    end
    local problem = ...
    if type(problem) == "string" and MATCH_ERRORS[match(problem, "^%a+ %a+")] then
        checks.fail((gsub(problem, "'%?'", "'" .. name .. "'", 1)))
    end
    error(problem, 0)
end

-- Wrap a pattern function so that it rejects patterns that could overflow the C stack. The stack
-- that is already in use is not checked, because Lua itself limits nested C calls to 200.
function guards.matching(original, has_plain_mode, name)
    return function(...)
        local _, pattern, _, is_plain = ...
        local limit = guards.machine.stack_limit / MATCH_FRAME
        if limit > 0 and type(pattern) == "string" and #pattern > limit then
            local _, levels = gsub(pattern, "[()*+?-]", "")
            if levels > limit and not (has_plain_mode and is_plain) then
                checks.fail("pattern too complex")
            end
        end
        return finish_match(name, pcall(original, ...))
    end
end

function guards.compiling(original, convert, environment, name)
    local function set_environment(compiled, ...)
        if compiled then
            setfenv(compiled, environment)
        end
        return compiled, ...
    end
    return function(...)
        return set_environment(finish(name, pcall(original, convert(...))))
    end
end

local function convert_error(...)
    local succeeded, problem = ...
    if not succeeded and type(problem) == "table" then
        local text = problem.err
        if type(text) == "string" or type(text) == "number" then
            return false, text
        end
        return false, problem, text
    end
    return ...
end

function guards.pcall(...)
    if select("#", ...) == 0 then
        return pcall(true)
    end
    return convert_error(pcall(...))
end

return guards
