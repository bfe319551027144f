-- Compiles scripts, and adds the source position to their errors.
--
-- The argument comes from machine.c or portable.py. It has the table `api`, which becomes the
-- global `redis`, and the functions `keep` and `prepare`. This file returns `connect`, which must
-- be called once the globals are read-only (seal.lua), and the table `api`.

local machine = ...
local getinfo, ipairs, pairs, tostring, type = debug.getinfo, ipairs, pairs, tostring, type

-- Internal source files, whose frames are skipped when locating an error.
local OWN = { ["=machine"] = true, ["=portable"] = true, ["=seal"] = true }

-- Return an error as a table with the script's source and line. A C function has no line number, so
-- the line that calls it is used instead.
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

-- Register the error handler and the scripts' globals with the machine that runs scripts. Return
-- the functions `compile` and `hide`.
--
-- `compile` compiles a script, and returns the number by which it is run, or nil and an error.
-- `hide(true)` hides all globals except `redis`, which keeps only the fields listed in `remaining`.
-- `hide(false)` restores the globals.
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
