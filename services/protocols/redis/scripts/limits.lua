-- Limits a script's CPU time, string length and memory, and lets a long script pause.
--
-- A debug hook runs between Lua instructions and checks the clock. One instruction can read a whole string, so the
-- hook runs more often when the script has longer strings.
--
-- Work is measured in steps. A step is the time of a simple instruction: 0.1 us. Step counts are estimates and only
-- decide when to check the clock. A script is never stopped because of its step count.

local limit_memory, unlimit_memory, may_continue = ...

local sethook, getinfo, getlocal = debug.sethook, debug.getinfo, debug.getlocal
local collectgarbage, error, load, type, unpack = collectgarbage, error, load, type, unpack
local floor, log, max, min = math.floor, math.log, math.max, math.min

-- An instruction handles this many bytes of a string per step. The slowest case is a comparison of zero bytes.
local STEP_BYTES, SLOWEST_STEP_BYTES = 160, 16
-- An instruction can scan a whole table. So each KiB that the script uses beyond this adds a step per instruction.
local FREE_KIB = 16
-- Maximum steps between two clock checks.
local UNSEEN_STEPS_MAX = 40000
-- The clock is never checked for a script that takes at most this many steps.
local QUICK_STEPS = 10000
-- Maximum steps of one C call, which cannot be interrupted. Larger work is done in Lua if possible.
local UNENDED_STEPS_MAX = 300000
-- Number of instructions between two calls of the hook in library code, which reports its own work.
local LIBRARY_INTERVAL = 200
-- The operator `..` can grow a string by a factor of 1.32 per instruction (four copies take five instructions). The
-- hook runs before the longest string could grow to GROWN_BYTES at that rate.
local GROWTH, GROWN_BYTES = log(1.32), 2 ^ 24
-- New memory counts as one string of at most this length, unless a longer string is found in the top FRAMES_MAX
-- stack frames. Otherwise a script with a large table would run with a hook after each instruction.
local ASSUMED_BYTES_MAX, FRAMES_MAX = 2 ^ 19, 10
-- Less garbage than this is never collected.
local GARBAGE_KIB_MIN = 1024
-- The size of a step of the garbage collector. It frees about 20,000 objects.
local COLLECTOR_STEP = 20000
-- Lua's limit on the registers of a function.
local REGISTERS_MAX = 250

-- The limits of the current script.
local string_bytes_max, used_max = 0, 0
-- The reason why the script was stopped, or nil.
local problem
-- The steps since the last clock check.
local unseen = 0
-- The length of the script's longest string, and the resulting number of instructions between two calls of the hook.
local longest, interval = 0, 1
-- Memory in KiB: at the last hook call, at the start of the script, and after the last garbage collection.
local used_before, used_first, live = 0, 0, 0
local is_in_library, is_compiling = false, false

-- Stops the script permanently. If the script catches the error, the next instruction raises it again.
-- `why` is a code of `lua.py`, or an error of Lua itself.
local function stop(why)
  unlimit_memory()
  problem = problem or why
  local function again() error(problem, 0) end
  sethook(again, "", 1)
  again()
end

-- Pauses or stops the script if it is time.
local function look()
  unseen = 0
  if not may_continue() then stop("too_slow") end
end

-- Accounts for a C call that takes at most `steps` steps. Call it before the C call.
local function allow(steps)
  if unseen + steps > UNSEEN_STEPS_MAX then look() end
  unseen = unseen + steps
end

-- Returns whether a C call that reads `count` strings of the script is short enough to run without interruption. If
-- not, the caller must do the work in Lua.
local function allows(count)
  local steps = count * (1 + longest / SLOWEST_STEP_BYTES)
  if steps > UNENDED_STEPS_MAX then return false end
  allow(count * (1 + longest / STEP_BYTES))
  return true
end

-- Stops the script if a string cannot have this length.
local function check_length(size)
  if size > string_bytes_max then stop("long_string") end
end

-- Records the length of a string that the script receives from library code.
local function observe(size)
  if size <= longest then return end
  check_length(size)
  longest, interval = size, max(1, floor(log(GROWN_BYTES / size) / GROWTH))
end

-- Automatic garbage collection is off, because it would hide memory growth from the hook. Lua also does not collect
-- when it reaches the memory limit. So the hook calls `collect`, which runs a full cycle.
collectgarbage("setstepmul", COLLECTOR_STEP)
collectgarbage("stop")
local NO_VALUES = {}
local function collect()
  repeat
    -- The collector shrinks the stack to the part in use. In a hook, it can overlook registers of the interrupted
    -- function. The extra arguments occupy those slots.
    local is_done = collectgarbage("step", 0, unpack(NO_VALUES, 1, REGISTERS_MAX))
    collectgarbage("stop")
    if not is_done then allow(UNSEEN_STEPS_MAX / 10) end
  until is_done
  live = collectgarbage("count")
  used_before = live
end

-- Works like `load`, but collects no garbage meanwhile. The collector would free strings that the parser still uses
-- (CVE-2025-49844).
local function load_safely(read, name)
  is_compiling = true
  local loaded, message = load(read, name)
  is_compiling = false
  return loaded, message
end

-- Returns the length of the longest string in the top stack frames, which include the result of the last instruction.
local function longest_on_stack()
  local found = 0
  for level = 3, FRAMES_MAX do
    if not getinfo(level, "") then break end
    for place = 1, REGISTERS_MAX do
      local name, value = getlocal(level, place)
      if not name then break end
      if type(value) == "string" then found = max(found, #value) end
    end
  end
  return found
end

-- The hook. It accounts for the instructions since its last call. Other callers pass `will_be_in_library`, and
-- first remove the hook, which must not interrupt this function.
local function watch(_, _, will_be_in_library)
  local used, count = collectgarbage("count"), LIBRARY_INTERVAL
  if not is_in_library then
    local grown = (used - used_before) * 1024
    if grown > longest then
      observe(grown > ASSUMED_BYTES_MAX and max(ASSUMED_BYTES_MAX, longest_on_stack()) or grown)
    end
    count, unseen = interval, unseen + interval * longest / STEP_BYTES
  end
  used_before, unseen = used, unseen + (used > used_first and count * (1 + used - used_first) or count)
  if unseen > UNSEEN_STEPS_MAX then look() end
  -- Waiting until the memory has doubled keeps the total time of all collections linear.
  local garbage = used - live
  if garbage > GARBAGE_KIB_MIN and (garbage > live or 3 * garbage > used_max - used) and not is_compiling then
    collect()
  end
  if will_be_in_library ~= nil then is_in_library = will_be_in_library end
  sethook(watch, "", is_in_library and LIBRARY_INTERVAL or interval)
end

-- Enters library code, and returns its arguments.
local function enter(...)
  sethook()
  watch(nil, nil, true)
  return ...
end

-- Sets the hook and the memory limit for script code: at the start, and after an error or a coroutine switch.
local function resume_hook()
  if problem then stop() end
  limit_memory()
  sethook()
  watch(nil, nil, false)
end

-- Leaves library code. The next call of `watch` accounts for its last instructions.
local function leave(...)
  local first = ...
  if type(first) == "string" and #first > longest then observe(#first) end
  used_before = collectgarbage("count")
  is_in_library = false
  sethook(watch, "", interval)
  return ...
end

local function same(...) return ... end

-- Wraps a library function that reports its own work.
local function trusted(run)
  return function(...)
    if is_in_library then return same(run(...)) end
    enter()
    return leave(run(...))
  end
end

-- Wraps a script function that may be called from a trusted function.
local function untrusted(run)
  return function(...)
    if not is_in_library then return run(...) end
    return enter(run(leave(...)))
  end
end

-- Resets the limits for a new script, and enters library code.
local function begin(string_bytes, memory_bytes)
  used_first = collectgarbage("count") + FREE_KIB
  string_bytes_max, used_max = string_bytes, used_first + memory_bytes / 1024
  problem, unseen = nil, UNSEEN_STEPS_MAX - QUICK_STEPS
  longest, is_in_library, is_compiling = 0, true, false
  observe(1)
  enter()
  used_first = min(used_first, used_before + FREE_KIB)
end

-- Removes the hook. Returns the reason why the script was stopped, or nil.
local function finish()
  sethook()
  return problem
end

return {
  UNENDED_STEPS_MAX = UNENDED_STEPS_MAX, allow = allow, allows = allows, begin = begin, check_length = check_length,
  enter = enter, finish = finish, leave = leave, load = load_safely, look = look, observe = observe,
  resume_hook = resume_hook, stop = stop, trusted = trusted, untrusted = untrusted,
}
