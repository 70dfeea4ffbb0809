-- Converts between Redis replies and Lua values, as Redis does. Large replies move in pieces in both directions.

local limits, strings, limit_memory, next_piece, put = ...

local allow, observe, stop = limits.allow, limits.observe, limits.stop
local byte, find, sub = string.byte, string.find, string.sub
local error, next, rawget, tonumber, type, unpack = error, next, rawget, tonumber, type, unpack

local DEPTH_MAX = 100
-- Each value of a script's reply counts as this many bytes, plus its length if it is a string.
local VALUE_BYTES = 32
-- The script's reply goes to Python in batches of about this size. lupa needs quadratic time for a batch.
local BATCH_BYTES = 100 * VALUE_BYTES

-- Reading. `inputs.py` describes the forms of a reply.

local VALUE_FORM, STATUS_FORM, RESP_FORM = -1, -2, -3
local BULK = byte("$")

-- The current piece of the RESP text, and the position in it.
local text, at = "", 1

-- Reads a string that continues in later pieces.
local function read_long(size)
  local pieces = {}
  while at + size > #text + 1 do
    pieces[#pieces + 1], size = sub(text, at), size - (#text + 1 - at)
    text, at = next_piece(), 1
  end
  pieces[#pieces + 1], at = sub(text, at, at + size - 1), at + size + 2
  return strings.join(pieces)
end

local function read_value()
  local head_end = find(text, "\r\n", at, true)
  while not head_end do
    -- The position is beyond the piece if the line break after a string is in the next piece.
    text, at = sub(text, at) .. next_piece(), at > #text and at - #text or 1
    head_end = find(text, "\r\n", at, true)
  end
  local first, head = at, sub(text, at + 1, head_end - 1)
  at = head_end + 2
  if byte(text, first) == BULK then
    local size = head + 0
    if size < 0 then return false end
    observe(size)
    if at + size > #text + 1 then return read_long(size) end
    at = at + size + 2
    return sub(text, head_end + 2, at - 3)
  end
  local kind = sub(text, first, first)
  if kind == "*" then
    local found, count = {}, head + 0
    if count < 0 then return false end
    for place = 1, count do found[place] = read_value() end
    return found
  elseif kind == ":" then return tonumber(head)
  elseif kind == "-" then return {err = head}
  elseif kind == "_" then return nil
  elseif kind == "#" then return head == "t"
  elseif kind == "," then return {double = tonumber(head)}
  elseif kind == "%" or kind == "~" then
    local found = {}
    for _ = 1, tonumber(head) do
      local key = read_value()
      if kind == "%" then found[key] = read_value() else found[key] = true end
    end
    return {[kind == "%" and "map" or "set"] = found}
  end
  return {ok = head}
end

-- Takes the results of a Python function that has removed the memory limit. Returns the Lua value of the reply, and
-- whether it is an error.
local function read(form, ...)
  if not form then stop("by the node") end
  limit_memory()
  if form == VALUE_FORM then return (...)
  elseif form == STATUS_FORM then return {ok = ...}
  elseif form == RESP_FORM then
    text, at = ..., 1
    local value = read_value()
    return value, type(value) == "table" and value.err
  end
  observe(form)
  return {...}
end

-- Writing. `results.py` describes the tokens.

local CONSTANT, INTEGER, DOUBLE, STATUS, ERROR, ARRAY, SET, MAP, ENTRY = 0, 1, 2, 3, 4, 5, 6, 7, 8

local tokens, count, batch_bytes, left_bytes, protocol

local function flush()
  left_bytes = left_bytes - batch_bytes
  if left_bytes < 0 then stop("large_reply") end
  allow(batch_bytes / 10)
  put(unpack(tokens, 1, count))
  count, batch_bytes = 0, 0
end

local function add(kind, value, length)
  tokens[count + 1], tokens[count + 2] = kind, value
  count, batch_bytes = count + 2, batch_bytes + VALUE_BYTES + (length or 0)
  if batch_bytes > BATCH_BYTES then flush() end
end

local function write_value(value, depth)
  if depth > DEPTH_MAX then error("reached lua stack limit", 0) end
  local kind = type(value)
  if kind == "string" then
    count, batch_bytes = count + 1, batch_bytes + VALUE_BYTES + #value
    tokens[count] = value
    if batch_bytes > BATCH_BYTES then flush() end
  elseif kind == "number" then add(INTEGER, value)
  elseif kind == "boolean" and protocol == 3 then add(CONSTANT, value)
  elseif value == true then add(INTEGER, 1)
  elseif kind ~= "table" then add(CONSTANT, nil)
  elseif type(rawget(value, "err")) == "string" then add(ERROR, value.err, #value.err)
  elseif type(rawget(value, "ok")) == "string" then add(STATUS, value.ok, #value.ok)
  elseif type(rawget(value, "double")) == "number" then add(DOUBLE, ("%.17g"):format(value.double))
  elseif type(rawget(value, "big_number")) == "string" then write_value(value.big_number, depth)
  elseif type(rawget(value, "verbatim_string")) == "table" then
    write_value(rawget(value.verbatim_string, "string"), depth + 1)
  elseif type(rawget(value, "map")) == "table" then
    add(MAP, nil)
    for key, each in next, value.map do
      write_value(key, depth + 1)
      write_value(each, depth + 1)
      add(ENTRY, nil)
    end
  elseif type(rawget(value, "set")) == "table" then
    local size = 0
    for key in next, value.set do
      size = size + 1
      write_value(key, depth + 1)
    end
    add(SET, size)
  else
    local size, each = 0, rawget(value, 1)
    while each ~= nil do
      write_value(each, depth + 1)
      size = size + 1
      each = rawget(value, size + 1)
    end
    add(ARRAY, size)
  end
end

-- Passes a script's result to Python. `version` is the RESP version that the script has chosen.
local function write(value, version, bytes_max)
  tokens, count, batch_bytes, left_bytes, protocol = {}, 0, 0, bytes_max, version
  write_value(value, 1)
  flush()
end

return read, write
