-- The fallback of machine.c, for installations without a C compiler. portable.py converts values
-- between Lua and Python.

local error, rawget, select, type, xpcall = error, rawget, select, type, xpcall
local create, getinfo, sethook = coroutine.create, debug.getinfo, debug.sethook
local collectgarbage = collectgarbage
local maxn, unpack = table.maxn, unpack

local INSTRUCTIONS = 10000

local api, scripts = {}, {}
local machine = { api = api, rawget = rawget, limit = 0, stack_limit = 0 }
local check_clock, end_script, explain, globals

-- A debug hook applies to only one coroutine, so install the hook in each new coroutine.
function coroutine.create(start)
    local thread = create(start)
    sethook(thread, check_clock, "", INSTRUCTIONS)
    return thread
end

function coroutine.wrap(start)
    local thread, resume = coroutine.create(start), coroutine.resume
    return function(...)
        local results = { resume(thread, ...) }
        if not results[1] then
            local problem = results[2]
            local caller = getinfo(2, "Sl")
            if type(problem) == "string" and caller and caller.currentline > 0 then
                problem = caller.short_src .. ":" .. caller.currentline .. ": " .. problem
            end
            error(problem, 0)
        end
        return unpack(results, 2, maxn(results))
    end
end

-- Store a compiled script, and return the number to pass to `run`.
function machine.keep(script)
    scripts[#scripts + 1] = script
    return #scripts
end

function machine.forget(number)
    scripts[number] = false
end

function machine.prepare(handler, variables)
    explain, globals = handler, variables
end

-- Set the callback `pause`, which is called every INSTRUCTIONS instructions. If it returns an
-- error, the script is aborted.
function machine.watch(pause)
    end_script = function(problem)
        -- A script can catch the error, so raise it again at every line.
        sethook(check_clock, "l", 1)
        error({ err = problem or pause() }, 0)
    end
    check_clock = function()
        local problem = getinfo(2, "S").source ~= "=machine" and pause()
        if problem then
            end_script(problem)
        end
    end
end

-- Return whether copying the arguments to Python would exceed the memory limit.
local function are_too_large(count, arguments)
    local size = 0
    for i = 1, count do
        size = size + (type(arguments[i]) == "string" and #arguments[i] or 0)
    end
    return machine.limit > 0 and size > machine.limit
end

-- Expose the Python function `call` to scripts as redis.<name>. `call` gets the number of arguments
-- and a table of them, because lupa accepts fewer arguments than Lua's stack can hold. `call`
-- returns its reply, and whether the script must be aborted.
function machine.define(name, call, is_raising, is_silent)
    api[name] = function(...)
        local count, arguments = select("#", ...), { ... }
        if are_too_large(count, arguments) then
            error("not enough memory", 2)
        end
        local reply, is_ending = call(count, arguments)
        if is_ending then
            end_script()
        end
        if reply == nil and is_silent then
            return
        end
        if is_raising and type(reply) == "table" and rawget(reply, "err") then
            error(reply, 0)
        end
        return reply
    end
end

-- Run a script. If `is_passing`, it gets the keys and arguments as parameters instead of as KEYS
-- and ARGV. Return true and its first result, or false and the details of its error: the message,
-- whether INFO errorstats already counts it, the source and the line.
function machine.run(number, is_passing, keys, arguments)
    local script = scripts[number]
    local function start()
        return script(keys, arguments)
    end
    if not is_passing then
        globals.KEYS, globals.ARGV = keys, arguments
        start = script
    end
    sethook(check_clock, "", INSTRUCTIONS)
    local succeeded, result = xpcall(start, explain)
    sethook()
    collectgarbage("restart") -- The script may have stopped the collector.
    if succeeded or type(result) ~= "table" then
        return succeeded, result
    end
    -- Use rawget, because the script's metamethods must not run after it has ended.
    return false,
        rawget(result, "err"),
        rawget(result, "ignore_error_stats_update"),
        rawget(result, "source"),
        rawget(result, "line")
end

return machine
