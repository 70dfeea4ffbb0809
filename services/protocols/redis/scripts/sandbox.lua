-- Runs scripts as Redis 7 does. One interpreter runs all scripts of a node. Each run has its own environment, so a
-- script cannot affect other scripts.
--
-- The memory limit applies only while Lua code runs, never during a call into Python. Lua cannot report an
-- out-of-memory error to Python, so the process would exit.

local call, input, next_piece, put, sha1, double_text, limit_memory, unlimit_memory, may_continue, TEXT_BYTES_MAX,
  seed, version, parts, libraries = ...

local find, gsub, sub, format, byte = string.find, string.gsub, string.sub, string.format, string.byte
local floor, max, unpack = math.floor, math.max, unpack
local sethook, getinfo, real_metatable = debug.sethook, debug.getinfo, debug.getmetatable
local tostring, tonumber, type, select = tostring, tonumber, type, select
local error, pcall, xpcall, rawget, setfenv = error, pcall, xpcall, rawget, setfenv
local getmetatable, setmetatable, ipairs, next = getmetatable, setmetatable, ipairs, next
local collectgarbage = collectgarbage
local coroutine_create, coroutine_resume = coroutine.create, coroutine.resume

-- Maximum total source length of the cached compiled scripts. They take about five times as much memory.
local COMPILED_BYTES_MAX = 1024 * 1024
-- Maximum length of an error message.
local ERROR_BYTES_MAX = 10000
-- A command with more words goes to Python as a table. lupa needs quadratic time for the arguments of a call.
local WORDS_MAX = 50
-- Estimated cost of a fast Redis command, and of printing a fraction, in steps (see `limits.lua`).
local CALL_STEPS, FRACTION_STEPS = 500, 100
-- Source code is compiled in pieces of this length. The compiler cannot be interrupted within a piece.
local PIECE_BYTES = 256
-- The name under which rewritten functions call `select`. A script may have its own variable `select`.
local SELECT_NAME = "__mufakat_select"

-- Limits

local limits = parts.limits(limit_memory, unlimit_memory, may_continue)
local allow, resume_hook, stop, trusted = limits.allow, limits.resume_hook, limits.stop, limits.trusted
local enter, leave = limits.enter, limits.leave
local strings = parts.strings(allow, limits.check_length)

-- Maximum size of a command or reply of the current script. Python copies each string, even if all are the same.
local command_bytes_max = 0

-- The source position that Lua adds to the error of a C function that the sandbox called.
local OWN_SOURCE, OWN_POSITION = '[string "<python>"]', '^%[string "<python>"%]:%d+: '

-- Maximum number of stack frames that are searched for the script's line. Each part of a pattern can add a frame.
local LEVELS_MAX = 100

-- After these errors and after a stack overflow, instructions cannot be counted reliably, so the script must stop.
-- The table also keeps the texts in memory. Lua needs them at a point where a failed allocation ends the process.
local USED_UP = {["not enough memory"] = true, ["error in error handling"] = true}

local function check_used_up(problem)
  if type(problem) ~= "string" or #problem > ERROR_BYTES_MAX then return end
  if USED_UP[problem] or find(problem, "stack overflow$") then stop((gsub(problem, OWN_POSITION, ""))) end
end

-- Restores the limits. Every function that catches an error for a script must call this.
local function recover(problem)
  check_used_up(problem)
  resume_hook()
end

-- Works like `tostring`, but always returns a string. A script's `__tostring` can return an object with metamethods,
-- which must not reach Python or code that runs without limits.
local function text_of(value)
  local text = tostring(value)
  return (type(text) == "string" or type(text) == "number") and text .. "" or type(value)
end

-- If the sandbox called a C function, its error message has a line number of the sandbox. Returns the message with
-- the line of the script that called the sandbox.
local function placed(problem)
  if type(problem) ~= "string" or not find(problem, OWN_POSITION) then return problem end
  local place = ""
  for level = 3, LEVELS_MAX do
    local at = getinfo(level, "Slf")
    if not at or at.func == xpcall then break end
    if at.currentline > 0 and at.short_src ~= OWN_SOURCE then
      place = at.short_src .. ":" .. at.currentline .. ": "
      break
    end
  end
  return place .. gsub(sub(problem, 1, ERROR_BYTES_MAX), OWN_POSITION, "")
end

-- Works like `unpack`, but for any number of values.
local function unpack_all(values, first, last)
  if last - first < 7990 then return unpack(values, first, last) end
  return values[first], unpack_all(values, first + 1, last)
end

-- Works like `pcall`, but corrects the line numbers of errors with `placed`.
local function protected_call(run, ...)
  local count, given = select("#", ...), {...}
  if type(run) ~= "function" then return pcall(run, ...)
  elseif count == 0 then return xpcall(run, placed)
  end
  return xpcall(function() return run(unpack_all(given, 1, count)) end, placed)
end

-- Processes the results of `pcall`. A command's error is a table, but the script receives only its text, as in
-- Redis.
local function caught(is_done, problem, ...)
  if is_done then return true, problem, ... end
  recover(problem)
  if type(problem) == "table" and rawget(problem, "err") ~= nil then problem = problem.err end
  return false, problem
end

-- Commands

-- The RESP version of the replies that the script gets. `redis.setresp` changes it.
local protocol = 2

local read, write = parts.replies(limits, strings, limit_memory, function()
  limits.look()
  local piece = next_piece()
  limit_memory()
  return piece
end, put)

local major, minor, patch = version:match("(%d+)%.(%d+)%.(%d+)")
local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3, REDIS_VERSION = version,
  REDIS_VERSION_NUM = major * 65536 + minor * 256 + patch,
}

-- Returns the shortest text of a number, as Redis 7.4 passes it to a command. Integers need no call into Python.
local function number_text(number)
  -- Adding 0 turns -0 into 0.
  if number ~= number or (number % 1 == 0 and -2 ^ 53 < number and number < 2 ^ 53) then
    return format("%.17g", number + 0)
  end
  allow(FRACTION_STEPS)
  local text = double_text(number)
  limit_memory()
  return text
end

-- Runs a command as library code. Returns its reply, and whether that is an error.
local function run_command(words, count)
  enter()
  if count == 0 then return {err = "ERR Please specify at least one argument for this redis lib call"}, true end
  local size = 0
  for place = 1, count do
    local word = words[place]
    if type(word) ~= "string" then
      if type(word) ~= "number" then
        return {err = "ERR Lua redis lib command arguments must be strings or integers"}, true
      end
      word = number_text(word)
      words[place] = word
    end
    size = size + #word
  end
  if size > command_bytes_max then stop("large_command") end
  -- Count the cost of a fast command. The Python side also checks the clock after each command.
  allow(CALL_STEPS + size / 100)
  if count <= WORDS_MAX then return read(call(protocol, unpack(words, 1, count))) end
  -- Passing a table allocates memory.
  unlimit_memory()
  return read(call(protocol, words))
end

function redis.pcall(...) return leave((run_command({...}, select("#", ...)))) end

function redis.call(...)
  local reply, is_error = run_command({...}, select("#", ...))
  if is_error then error(leave(reply), 0) end
  return leave(reply)
end

local NOT_ONE_TEXT = {err = "ERR wrong number or type of arguments"}

function redis.error_reply(...)
  local text = ...
  if select("#", ...) ~= 1 or type(text) ~= "string" then return {err = NOT_ONE_TEXT.err} end
  if sub(text, 1, 1) == "-" then text = sub(text, 2) end
  return {err = find(text, " ", 1, true) and text or "ERR " .. text}
end

function redis.status_reply(...)
  local text = ...
  if select("#", ...) ~= 1 or type(text) ~= "string" then return {err = NOT_ONE_TEXT.err} end
  return {ok = text}
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then error("wrong number of arguments", 0) end
  local text = text_of((...))
  allow(#text / 50)
  local found = sha1(text)
  limit_memory()
  return found
end

function redis.setresp(wanted)
  wanted = floor(tonumber(wanted) or 0)
  if wanted ~= 2 and wanted ~= 3 then error("RESP version must be 2 or 3.", 0) end
  protocol = wanted
end

-- Mufakat replicates the effects of a script, never the script. These functions for older servers are no-ops.
function redis.replicate_commands() return true end
function redis.set_repl() end
function redis.acl_check_cmd() return true end
function redis.breakpoint() return false end
function redis.debug() end

-- A node's log must not contain keys or values, so scripts cannot write to it.
function redis.log() end

-- Libraries

-- Returns a copy of a library in which every function is wrapped by `trusted`.
local function guarded(library)
  local found = {}
  for name, value in next, library do found[name] = type(value) == "function" and trusted(value) or value end
  if library.new then found.new = function() return guarded(library.new()) end end
  return found
end

-- Raises a library error with the script's line number. The extra levels skip this function and the `trusted`
-- wrapper.
local function raise(problem, level) error(problem, level == 0 and 0 or level + 2) end

-- The libraries use Lua's original functions and report their cost themselves.
local loaded_libraries, resets = {}, {}
for _, name in ipairs({"bit", "cjson", "cmsgpack", "struct"}) do
  local load_library, library = setfenv(libraries[name], setmetatable({error = raise}, {__index = _G})), nil
  library, resets[#resets + 1] = load_library(allow, strings)
  loaded_libraries[name] = guarded(library)
end

local guard_varargs = parts.varargs(allow, SELECT_NAME)
local replaced = parts.functions(limits, strings, parts.patterns(), parts.matcher(allow, strings))

function math.randomseed(number)
  number = floor(number) % 2147483646 + 1
  -- Later scripts use the same generator, so NaN or a rounding error must not break it.
  seed = number >= 1 and number <= 2147483646 and number or 1
end

function math.random(first, last)
  seed = seed * 16807 % 2147483647
  local part = (seed - 1) / 2147483646
  if not first then return part end
  if not last then first, last = 1, first end
  if first > last then error("bad argument to 'random' (interval is empty)", 2) end
  return first + floor(part * (last - first + 1))
end

-- Each coroutine has its own hook while it runs.
local function resumed(created, is_done, problem, ...)
  sethook(created)
  if not is_done then check_used_up(problem) end
  resume_hook()
  return is_done, problem, ...
end

local function before_first_instruction()
  resume_hook()
  -- This allocation fails if the coroutine's stack has grown beyond the memory limit.
  local _ = {}
end

function coroutine.resume(created, ...)
  if type(created) ~= "thread" then return coroutine_resume(created) end
  sethook(created, before_first_instruction, "", 1)
  -- Lua grows the coroutine's stack for the arguments without an error handler. A failure would end the process.
  unlimit_memory()
  return resumed(created, coroutine_resume(created, ...))
end

local function results(is_done, ...)
  if not is_done then error(..., 0) end
  return ...
end

function coroutine.wrap(run)
  local created = coroutine_create(run)
  return function(...) return results(coroutine.resume(created, ...)) end
end

-- Environments

local READ_ONLY = "Attempt to modify a readonly table"

-- Returns a metatable that gives a script read-only access to a library.
local function protected(library)
  return {
    library = library, __index = library, __newindex = function() error(READ_ONLY, 2) end, __metatable = false,
  }
end

local visible = {
  string = protected(string), table = protected(table), math = protected(math), redis = protected(redis),
  coroutine = protected(coroutine),
}
for name, library in next, loaded_libraries do visible[name] = protected(library) end

-- The environment of the running script.
local around

-- Passes the source to Lua in pieces, with a clock check between them.
local function load_in_pieces(text, name)
  local at = 1
  return limits.load(function()
    limits.look()
    at = at + PIECE_BYTES
    return sub(text, at - PIECE_BYTES, at - 1)
  end, name)
end

-- Returns the compiled function, or nil and an error.
local compile = trusted(function(text, name)
  if byte(text) == 27 then return nil, "bytecode is not allowed" end
  if #(text .. "") > TEXT_BYTES_MAX then return nil, "source code can have at most " .. TEXT_BYTES_MAX .. " bytes" end
  local loaded, problem = load_in_pieces(text, name)
  if not loaded then return nil, problem end
  local safe_text, refusal = guard_varargs(text)
  if not safe_text then return nil, refusal end
  if safe_text == text then return loaded end
  return load_in_pieces(safe_text, name)
end)

-- Implements `loadstring`.
local function load_text(text, name)
  local loaded, problem = compile(text, name or text)
  if loaded then setfenv(loaded, around) else recover(problem) end
  return loaded, problem
end

-- Implements `load`. It reads the whole source first, so that no script code runs inside the parser.
local function load_from_reader(reader, name)
  local is_done, text = caught(protected_call(function()
    local pieces = {}
    for piece in reader do
      if piece == "" then break end
      pieces[#pieces + 1] = piece
    end
    return table.concat(pieces)
  end))
  if not is_done then return nil, text end
  return load_text(text, name or "=(load)")
end

-- Takes the results of the protected call of an error handler, and returns those of the handler.
local function handled(is_done, ...)
  if not is_done then recover((...)) end
  return ...
end

local functions = setmetatable({
  _VERSION = _VERSION, assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next,
  pairs = function(values)
    local access = real_metatable(values)
    local library = access and rawget(access, "library")
    if not library then return next, values end
    return function(_, name) return next(library, name) end, values
  end,
  pcall = function(...) return caught(protected_call(...)) end, rawequal = rawequal, rawget = rawget,
  rawset = rawset, select = select, setmetatable = setmetatable, tonumber = tonumber, tostring = tostring, type = type,
  unpack = replaced.unpack, [SELECT_NAME] = select,
  load = load_from_reader, loadstring = load_text, gcinfo = function() return floor(collectgarbage("count")) end,
  collectgarbage = function(what) return what == "count" and collectgarbage("count") or 0 end,
  -- Runs the handler after the stack is unwound. Lua's own `xpcall` would run it earlier, and the handler would
  -- escape the time limit if the debug hook raised the error.
  xpcall = function(run, handle)
    local function finish(is_done, problem, ...)
      if is_done then return true, problem, ... end
      recover(problem)
      return false, handled(pcall(handle, problem))
    end
    return finish(protected_call(run))
  end,
}, {__index = function(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end})

local FUNCTIONS = {__index = functions}

local function environment(keys, arguments)
  local values = setmetatable({}, FUNCTIONS)
  around = setmetatable({KEYS = keys, ARGV = arguments}, protected(values))
  values._G = around
  for name, access in next, visible do values[name] = setmetatable({}, access) end
  return around
end

-- Running

local compiled, compiled_bytes = {}, 0

-- Returns the longest distance from an `opening` to the next `closing` or the end of the text.
local function longest_span(text, opening, closing)
  local longest, first = 0, find(text, opening, 1, true)
  while first and first <= #text do
    local last = find(text, closing, first, true) or #text
    longest, first = max(longest, last - first + 1), find(text, opening, last + 1, true)
  end
  return longest
end

-- Returns an upper bound of the length of the strings in source code. A lower result lets the hook run less often.
local function literal_bytes_max(text)
  if find(text, "\\\n", 1, true) or find(text, "\\\r", 1, true) or find(text, "[=", 1, true) then return #text end
  return max(longest_span(text, "", "\n"), longest_span(text, "[[", "]]"))
end

-- Returns the compiled script, or nil and the error for the client.
local function prepare(digest, text)
  local found = compiled[digest]
  if not found then
    local script, problem = compile(gsub(text, "^#![^\n]*", "", 1), "@user_script")
    if not script then return nil, "ERR Error compiling script (new function): " .. problem end
    found = {script = script, literal_bytes = literal_bytes_max(text)}
    if compiled_bytes + #text > COMPILED_BYTES_MAX then compiled, compiled_bytes = {}, 0 end
    compiled[digest], compiled_bytes = found, compiled_bytes + #text
  end
  limits.observe(found.literal_bytes)
  return found.script
end

-- Removes the hook. Returns whether the script has started, and the error for the client or nil.
local function finish(has_started, message)
  local problem = limits.finish()
  if problem then error(problem, 0) end
  return has_started, message and sub(message, 1, ERROR_BYTES_MAX)
end

local function error_text(value)
  -- `__tostring` is script code, but the error may have left the hook set for library code.
  if type(value) == "table" then resume_hook() end
  return sub(text_of(value), 1, ERROR_BYTES_MAX)
end

-- Adds the script's line to an error. The line is unknown after `return redis.call(...)`, which is a tail call.
local function located(problem)
  local line
  for level = 2, LEVELS_MAX do
    local at = getinfo(level, "Sl")
    if at and at.source == "@user_script" then
      line = at.currentline
      break
    end
  end
  if type(problem) ~= "table" then
    problem = {err = "ERR " .. gsub(error_text(problem), OWN_POSITION, line and "user_script:" .. line .. ": " or "")}
  end
  return {err = error_text(rawget(problem, "err")), place = line and ", on @user_script:" .. line or ""}
end

-- Compiles a script. Returns the results of `finish`.
local function check(digest, text, string_bytes, memory_bytes)
  limits.begin(string_bytes, memory_bytes)
  local _, problem = prepare(digest, text)
  return finish(false, problem)
end

-- Runs a script, passes its reply to `put`, and returns the results of `finish`.
local function run(digest, text, string_bytes, memory_bytes, command_bytes)
  limits.begin(string_bytes, memory_bytes)
  local script, problem = prepare(digest, text)
  if not script then return finish(false, problem) end
  for place = 1, #resets do resets[place]() end
  protocol, command_bytes_max = 2, command_bytes
  local is_done, found = xpcall(function()
    setfenv(script, environment(read(input(0)), read(input(1))))
    resume_hook()
    local value = script()
    enter()
    write(value, protocol, command_bytes)
  end, located)
  problem = limits.finish()
  unlimit_memory()
  if is_done and not problem then return true, nil end
  if problem or type(found) ~= "table" then error(problem or found, 0) end
  return finish(true, found.err .. " script: " .. digest .. found.place .. ".")
end

return run, check
