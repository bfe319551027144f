-- The globals of scripts, and read-only tables.
--
-- Redis marks tables as read-only inside its Lua interpreter. lupa's Lua has no such mark, so
-- scripts see a view: an empty table whose metatable leads to the real table. The standard
-- functions that ignore metatables are replaced by wrappers (seal.c or portable.lua) that recognize
-- views.
--
-- The argument is a table with the libraries and the factories for these wrappers. This file
-- returns protect_strictly and seal.

local guards = ...
local error, pairs, setfenv, setmetatable, type = error, pairs, setfenv, setmetatable, type
local byte, match = string.byte, string.match
local load, loadstring, next, unpack = load, loadstring, next, unpack
local string_metatable = getmetatable("")

-- The standard Lua globals that scripts may use. Redis has the same list.
local PERMITTED = {
    "_VERSION", "assert", "collectgarbage", "coroutine", "error", "gcinfo", "ipairs", "math",
    "rawequal", "select", "string", "table", "tonumber", "tostring", "type", "unpack", "xpcall",
}

local views = setmetatable({}, { __mode = "k" }) -- Maps each view to its real table.

local function refuse()
    error("Attempt to modify a readonly table", 2)
end

-- Return a read-only view of a table. Nested tables are not protected.
local function protect(real)
    local view = setmetatable({}, { __index = real, __newindex = refuse, __metatable = false })
    views[view] = real
    return view
end

local function miss(_, name)
    if type(name) ~= "string" and type(name) ~= "number" then
        error("Second argument to luaProtectedTableError must be a string or number", 2)
    end
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
end

-- Return a read-only view of a table in which a missing field is an error.
local function protect_strictly(real)
    return protect(setmetatable(real, { __index = miss }))
end

-- Rewrite the arguments of loadstring. Precompiled bytecode (first byte 27) could corrupt memory,
-- so prefix it with a space. The parser then reads it as source code and rejects it, as Redis does.
--
-- Lua's parser keeps only the address of the chunk's name. So always pass the name as an argument,
-- which stays on the stack during parsing. Truncate the name at "\0", because Lua would otherwise
-- create a separate, truncated string.
local function loadable_text(...)
    local text, name = ...
    if type(text) ~= "string" then
        return ...
    end
    if name == nil then
        name = text
    end
    if type(name) == "string" then
        name = match(name, "^%Z*")
    end
    if byte(text) == 27 then
        text = " " .. text
    end
    return text, name
end

local function loadable_reader(...)
    local read, name = ...
    if type(read) ~= "function" then
        return ...
    end
    if name == nil then
        name = "=(load)"
    elseif type(name) == "string" then
        name = match(name, "^%Z*")
    end
    local first = true
    return function()
        local chunk = read()
        if first and type(chunk) == "string" and byte(chunk) == 27 then
            chunk = " " .. chunk
        end
        first = false
        return chunk
    end, name
end

-- Remove the runtime's globals, and build the globals of scripts: the permitted standard globals
-- plus `additions`, with every table among them made read-only. Functions that the new `loadstring`
-- compiles get a read-only view of these globals. Return the real table of globals, which the
-- caller may change at any time.
local function seal(additions)
    local globals = {}
    for _, name in pairs(PERMITTED) do
        globals[name] = _G[name]
    end
    for _, name in pairs({ "bit", "cjson", "cmsgpack", "struct" }) do
        globals[name] = guards[name]
    end
    globals.os = { clock = os.clock }
    globals.getmetatable = guards.reading(getmetatable, views, "getmetatable")
    globals.next = guards.reading(next, views, "next")
    globals.pairs = guards.pairing(next, views, globals.next)
    globals.pcall = guards.pcall
    globals.rawget = guards.reading(rawget, views, "rawget")
    globals.rawset = guards.writing(rawset, views, "rawset")
    globals.setmetatable = guards.writing(setmetatable, views, "setmetatable")
    globals.unpack = guards.unpacking(unpack)
    table.foreach = guards.reading(table.foreach, views, "foreach")
    table.insert = guards.writing(table.insert, views, "insert")
    for _, name in pairs({ "find", "gmatch", "gsub", "match" }) do
        string[name] = guards.matching(string[name], name == "find", name)
    end
    string.gfind = string.gfind and string.gmatch
    math.random = guards.random
    math.randomseed = guards.randomseed
    for name, value in pairs(additions) do
        globals[name] = value
    end
    for name, value in pairs(globals) do
        if type(value) == "table" then
            globals[name] = protect(value)
        end
    end
    string_metatable.__metatable = protect({ __index = globals.string })
    setmetatable(globals, { __index = miss, __metatable = protect({ __index = miss }) })
    local view = protect(globals)
    globals._G = view
    globals.load = guards.compiling(load, loadable_reader, view, "load")
    globals.loadstring = guards.compiling(loadstring, loadable_text, view, "loadstring")
    -- lupa looks for a global `debug` before each call, and an error there would end the process.
    -- So the runtime's own globals are an empty table rather than `view`, which raises an error for
    -- a missing name.
    setfenv(0, {})
    return globals
end

return protect_strictly, seal
