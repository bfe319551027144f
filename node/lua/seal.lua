-- The globals of scripts, and read-only tables.
--
-- Redis marks tables as read-only inside Lua. Lua from lupa has no such mark. So scripts see a
-- view: an empty table whose metatable leads to the real one. Lua's functions that ignore
-- metatables are replaced by guarded ones (seal.c, or portable.lua), which know the views.
--
-- The argument has the libraries and the functions that guard. Returns protect_strictly and seal.

local guards = ...
local error, pairs, setfenv, setmetatable, type = error, pairs, setfenv, setmetatable, type
local byte, match = string.byte, string.match
local load, loadstring, next, unpack = load, loadstring, next, unpack
local string_metatable = getmetatable("")

-- What remains of Lua's own globals. Redis has the same list.
local PERMITTED = {
    "_VERSION", "assert", "collectgarbage", "coroutine", "error", "gcinfo", "ipairs", "math",
    "rawequal", "select", "string", "table", "tonumber", "tostring", "type", "unpack", "xpcall",
}

local views = setmetatable({}, { __mode = "k" }) -- Each view's real table.

local function refuse()
    error("Attempt to modify a readonly table", 2)
end

-- Return a read-only view of a table. Tables in it remain as they are.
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

-- Compiled functions could corrupt memory. A space before one makes the parser read it as text, and
-- refuse it as Redis does.
--
-- Lua's parser keeps the chunk's name only by its address. So the name is always an argument that is
-- on the stack meanwhile, and without "\0", from where on Lua would make another string of it.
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

-- Remove the globals. Functions that the new `loadstring` compiles get a view of those that scripts
-- may use, with those of `additions`. Tables among them become read-only. Returns the real globals,
-- which the caller may change at any time.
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
    -- So the runtime's own globals are not the view, but nothing.
    setfenv(0, {})
    return globals
end

return protect_strictly, seal
