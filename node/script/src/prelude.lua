-- Builds the globals that scripts see, once for each sandbox.
--
-- Lua 5.1 has no read-only tables. Scripts therefore get empty proxies, and every standard function
-- that could write to a proxy is wrapped. So is every function that could catch a broken limit, or
-- run for longer than it takes to pass over the heap once.
--
-- The original functions keep their names as locals, because Lua quotes those in its errors.

local environment, libraries, support = ...

local error, next, pairs, pcall, rawget, rawset = error, next, pairs, pcall, rawget, rawset
local select, setmetatable, tonumber, tostring = select, setmetatable, tonumber, tostring
local collectgarbage, type, unpack, xpcall = collectgarbage, type, unpack, xpcall
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort
local byte, find, format, sub = string.byte, string.find, string.format, string.sub
local create, resume, yield = coroutine.create, coroutine.resume, coroutine.yield
local caught, check_time, rearm = support.caught, support.check_time, support.rearm
local is_stopped, loadstring, report = support.is_stopped, support.loadstring, support.report

-- Moving more elements than this is preceded by a look at the clock.
local QUICK_SHIFT_MAX = 1024
-- A table with a few elements can have a length of 2^30, so its size does not bound a shift.
local SHIFT_MAX = 2 ^ 21
-- Lua's `unpack` subtracts its positions as C integers, which must not overflow.
local POSITION_MAX = 1e9

local function copy(source, names)
  local target = {}
  for name in names:gmatch("%S+") do
    target[name] = source[name]
  end
  return target
end

local globals = copy(_G, "_VERSION assert error gcinfo getmetatable ipairs next rawequal select"
  .. " tonumber type")

local function expect(kind, value, position, name)
  if type(value) ~= kind then
    error(format("bad argument #%d to '%s' (%s expected, got %s)", position, name, kind,
      type(value)))
  end
end

-- Read-only tables.

local READ_ONLY = "Attempt to modify a readonly table"
local contents = {}
local hidden = {}

local function refuse_write()
  error(READ_ONLY, 2)
end

local function freeze(content, proxy)
  proxy = proxy or {}
  contents[proxy] = content
  return setmetatable(proxy, { __index = content, __newindex = refuse_write, __metatable = hidden })
end

freeze({}, hidden)

local function next_frozen(proxy, key)
  return next(contents[proxy], key)
end

function globals.pairs(t)
  if contents[t] then
    return next_frozen, t, nil
  end
  return pairs(t)
end

function globals.rawget(t, key)
  return rawget(contents[t] or t, key)
end

function globals.rawset(t, key, value)
  if contents[t] then
    error(READ_ONLY, 0)
  end
  return rawset(t, key, value)
end

function globals.setmetatable(t, ...)
  if contents[t] then
    error(READ_ONLY, 0)
  end
  return setmetatable(t, ...)
end

-- Errors. `caught` raises the error again if it is a broken limit.

local function after_pcall(ok, ...)
  if ok then
    return true, ...
  end
  local raised = caught((...))
  if type(raised) == "table" and type(rawget(raised, "err")) == "string" then
    return false, raised.err
  end
  return false, raised
end

function globals.pcall(...)
  return after_pcall(pcall(...))
end

local function after_catch(ok, ...)
  if ok then
    return true, ...
  end
  return false, caught((...))
end

function globals.xpcall(body, handler)
  -- The hook is off while Lua handles an error of the hook, so the script's handler must not run.
  return after_catch(xpcall(body, function(raised)
    if is_stopped() then
      return raised
    end
    return handler(caught(raised))
  end))
end

-- Coroutines. Each has its own hook, which is set again whenever it gets control.

local function rearmed(...)
  rearm()
  return ...
end

local coroutines = copy(coroutine, "running status")

function coroutines.create(body)
  expect("function", body, 1, "create")
  return create(function(...)
    return body(rearmed(...))
  end)
end

function coroutines.resume(...)
  return after_catch(rearmed(resume(...)))
end

function coroutines.yield(...)
  return rearmed(yield(...))
end

local function unwrap(ok, ...)
  if ok then
    return ...
  end
  support.check_overflow((...))
  error((...), 0)
end

function coroutines.wrap(body)
  local thread = coroutines.create(body)
  return function(...)
    return unwrap(coroutines.resume(thread, ...))
  end
end

-- Other basic functions.

-- Numbers that stand in for addresses during one call.
local numbers, last_number

function globals.tostring(...)
  local text, kind = tostring(...), type((...))
  if kind == "string" or kind == "number" or type(text) ~= "string"
    or not find(text, "^%a+: 0x%x+$") then
    return text
  end
  if not numbers then
    numbers, last_number = setmetatable({}, { __mode = "k" }), 0
  end
  local value = ...
  if not numbers[value] then
    last_number = last_number + 1
    numbers[value] = last_number
  end
  return format("%s: 0x%08x", kind, numbers[value])
end

local function is_position(number)
  return number > -POSITION_MAX and number < POSITION_MAX
end

function globals.unpack(t, first, last)
  if (first or last) and type(t) == "table" then
    local from, to = tonumber(first) or 1, tonumber(last) or #t
    if from > to then
      return
    elseif not (is_position(from) and is_position(to)) then
      error("too many results to unpack")
    end
  end
  return unpack(t, first, last)
end

-- The collector's settings would outlast the call, so they cannot be changed.
function globals.collectgarbage(option)
  if option == "stop" or option == "restart" or option == "setpause" or option == "setstepmul" then
    return 0
  end
  check_time()
  return collectgarbage(option)
end

globals.loadstring = loadstring

function globals.load(reader, name)
  expect("function", reader, 1, "load")
  local pieces = {}
  local piece = reader()
  while piece and piece ~= "" do
    pieces[#pieces + 1] = piece
    piece = reader()
  end
  return loadstring(concat(pieces), name or "=(load)")
end

-- Tables.

local tables = copy(table, "concat getn maxn setn")

local function check_shift(t, position)
  position = type(t) == "table" and tonumber(position)
  if not position then
    return
  end
  if not is_position(position) or #t - position > SHIFT_MAX then
    error("too many elements to move")
  elseif #t - position > QUICK_SHIFT_MAX then
    check_time()
  end
end

function tables.insert(t, ...)
  if contents[t] then
    error(READ_ONLY, 0)
  elseif select("#", ...) > 1 then
    check_shift(t, (...))
  end
  insert(t, ...)
end

function tables.remove(t, position)
  if position then
    check_shift(t, position)
  end
  return remove(t, position)
end

local function less(a, b)
  return a < b
end

-- The hook runs only in Lua functions, so every comparison goes through one.
function tables.sort(t, before)
  if before == nil then
    sort(t, less)
  else
    expect("function", before, 2, "sort")
    sort(t, function(a, b)
      return before(a, b)
    end)
  end
end

local function visit_all(visit, ...)
  for key, value in ... do
    local result = visit(key, value)
    if result ~= nil then
      return result
    end
  end
end

function tables.foreach(t, visit)
  return visit_all(visit, globals.pairs(t))
end

function tables.foreachi(t, visit)
  expect("table", t, 1, "foreachi")
  local length = #t
  return visit_all(visit, function(_, index)
    if index < length then
      return index + 1, rawget(t, index + 1)
    end
  end, nil, 0)
end

-- Strings. `search` takes an offset and returns the offsets of a match, then its captures.

local strings = copy(string, "byte char dump format len lower reverse sub upper")
local matcher = libraries.matcher
local search, replace = matcher.search, matcher.gsub
strings.find, strings.match, strings.rep = matcher.find, matcher.match, matcher.rep

local function text_argument(value, position, name)
  if type(value) == "number" then
    return tostring(value)
  end
  expect("string", value, position, name)
  return value
end

function strings.gmatch(text, pattern)
  text, pattern = text_argument(text, 1, "gmatch"), text_argument(pattern, 2, "gmatch")
  local from = 0
  local function advance(first, last, ...)
    if first then
      from = last > first and last or last + 1
      return ...
    end
  end
  return function()
    return advance(search(text, pattern, from, false))
  end
end

strings.gfind = strings.gmatch

function strings.gsub(text, pattern, replacement, count_max)
  local kind = type(replacement)
  if kind ~= "function" and kind ~= "table" then
    return replace(text, pattern, replacement, count_max)
  end
  text, pattern = text_argument(text, 1, "gsub"), text_argument(pattern, 2, "gsub")
  if count_max == nil then
    count_max = #text + 1
  else
    count_max = tonumber(count_max) or expect("number", count_max, 4, "gsub")
  end
  local is_anchored = byte(pattern) == byte("^")
  local parts, count, from, copied = {}, 0, 0, 0
  local function substitute(first, last, ...)
    if not first then
      return false
    end
    local value
    if kind == "table" then
      value = replacement[(...)]
    else
      value = replacement(...)
    end
    if value then
      if type(value) ~= "string" and type(value) ~= "number" then
        error("invalid replacement value (a " .. type(value) .. ")")
      end
      parts[#parts + 1] = sub(text, copied + 1, first)
      parts[#parts + 1] = value
      copied = last
    end
    count, from = count + 1, last > first and last or last + 1
    return not is_anchored
  end
  while count + 1 <= count_max and substitute(search(text, pattern, from, true)) do
  end
  parts[#parts + 1] = sub(text, copied + 1)
  return concat(parts), count
end

local maths = libraries.random
for name, value in pairs(math) do
  maths[name] = maths[name] or value
end

-- The environment.

globals.coroutine, globals.math = freeze(coroutines), freeze(maths)
globals.string, globals.table = freeze(strings), freeze(tables)
for name, library in pairs(copy(libraries, "bit cjson cmsgpack redis struct")) do
  globals[name] = freeze(library)
end
globals.server = globals.redis -- Valkey's name
globals._G = freeze(globals, environment)

setmetatable(globals, {
  __index = function(_, name)
    name = (type(name) == "string" or type(name) == "number") and name or type(name)
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
  end,
})

local string_metatable = getmetatable("")
string_metatable.__index = strings
string_metatable.__metatable = freeze({ __index = globals.string })

-- The collector runs a whole cycle whenever the heap has doubled. Each cycle finalizes one
-- sentinel, so the hook's interval follows the heap even between two runs of the hook.
local newproxy, pace = newproxy, support.pace
local sentinel = newproxy(true)
-- Empty if a finalizer has failed for lack of memory or stack. The next call then starts again.
local pending = setmetatable({}, { __mode = "v" })
getmetatable(sentinel).__gc = function()
  pending[1] = newproxy(sentinel)
  pace()
end
collectgarbage("setstepmul", 0)

local function enter_script(script, keys, args)
  numbers, globals.KEYS, globals.ARGV = nil, keys, args
  pending[1] = pending[1] or newproxy(sentinel)
  local ok, result = xpcall(script, report)
  globals.KEYS, globals.ARGV = nil, nil
  return ok, result
end

-- Also executes a library, which has no arguments.
local function enter_function(callback, keys, args)
  numbers, globals.KEYS, globals.ARGV = nil, nil, nil
  pending[1] = pending[1] or newproxy(sentinel)
  local ok, result = xpcall(function()
    local value = callback(keys, args)
    return value
  end, report)
  return ok, result
end

return enter_script, enter_function
