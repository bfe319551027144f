-- Compiles scripts, and adds the source position to their errors.
--
-- The argument is what machine.c or portable.py offers: the table `api`, which becomes `redis`, and
-- the functions `keep` and `prepare`. Returns `connect`, which must be called once the globals are
-- sealed, and the table.

local machine = ...
local getinfo, ipairs, pairs, tostring, type = debug.getinfo, ipairs, pairs, tostring, type

-- Internal source files, whose frames are skipped when locating an error.
local OWN = { ["=machine"] = true, ["=portable"] = true, ["=seal"] = true }

-- Return the error as a table that says where the script was. A function written in C has no line:
-- what counts is the line that calls it.
local function explain(problem)
    local level = 2
    local place = getinfo(level, "Sl")
    if place and place.what == "C" then
        level = 3
        place = getinfo(level, "Sl")
    end
    while place and OWN[place.source] do
        level = level + 1
        place = getinfo(level, "Sl")
    end
    if type(problem) ~= "table" then
        problem = { err = "ERR " .. tostring(problem) }
    end
    if place and place.what ~= "tail" then
        problem.source = place.source
        problem.line = place.currentline
    end
    return problem
end

-- Return a function that compiles a script, and one that hides the globals.
--
-- The first returns the script's number, or nil and an error. The second, while its argument is
-- true, leaves only the global `redis`, and of its fields those that are in `remaining`.
local function connect(globals, protect, remaining)
    local loadstring, keep = globals.loadstring, machine.keep
    machine.prepare(explain, globals)
    local limited, hidden = {}, {}
    for _, name in ipairs(remaining) do
        limited[name] = machine.api[name]
    end
    limited = protect(limited)
    machine.api.register_function = nil

    local function compile(text, name)
        local script, problem = loadstring(text, name)
        if not script then
            return nil, problem
        end
        return keep(script)
    end

    local function hide(is_hiding)
        local from, to = globals, hidden
        if not is_hiding then
            globals.redis = nil
            from, to = hidden, globals
        end
        for name, value in pairs(from) do
            to[name] = value
            from[name] = nil
        end
        if is_hiding then
            globals.redis = limited
        end
    end

    return compile, hide
end

return connect, machine.api
