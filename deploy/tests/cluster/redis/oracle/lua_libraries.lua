-- Calls the library ARGV[1] with values from the seed ARGV[2], and returns a line for each call.

local library, random, lines = _G[ARGV[1]], math.random, {}
math.randomseed(tonumber(ARGV[2]))

local function show(value)
  if type(value) == "number" then
    return ("%.17g"):format(value)
  elseif type(value) == "string" then
    return "'" .. value .. "'"
  elseif type(value) ~= "table" then
    return value == cjson.null and "null" or tostring(value)
  end
  local parts = {}
  for key, item in pairs(value) do
    parts[#parts + 1] = show(key) .. "=" .. show(item)
  end
  return "{" .. table.concat(parts, " ") .. "}"
end

-- Returns the first result, or false after an error.
local function call(name, ...)
  local results = { pcall(library[name], ...) }
  if not results[1] then
    -- Redis does not know the name of a function that pcall calls.
    results[2] = results[2]:gsub(" to '.-'", "")
  end
  lines[#lines + 1] = name .. show({ ... }) .. " -> " .. show(results)
  return results[1] and results[2]
end

local function pick(list)
  return list[random(#list)]
end

local extremes = {}
for word in ("0 -0 0.5 -0.5 1.5 2.5 0.1 1e-5 1e-320 1e14 1e15 123456789012345 1e19 1e30 -1e30 1e308"
  .. " inf -inf nan"):gmatch("%S+") do
  extremes[#extremes + 1] = tonumber(word)
end
for _, power in ipairs({ 5, 7, 8, 15, 16, 31, 32, 51, 52, 53, 63, 64 }) do
  for offset = -1, 1 do
    extremes[#extremes + 1] = 2 ^ power + offset
    extremes[#extremes + 1] = offset - 2 ^ power
  end
end

local function number()
  local value = (random() - 0.5) * 2 ^ random(-20, 70)
  return pick({ value, math.floor(value), random(-40, 40), pick(extremes) })
end

local function bytes(length)
  local codes = {}
  for index = 1, length or pick({ 0, 1, 2, 5, 31, 32, 40 }) do
    codes[index] = random(0, 255)
  end
  return string.char(unpack(codes))
end

local function tree(depth)
  local kind = random(depth > 0 and 7 or 3)
  if kind <= 3 then
    return kind == 1 and number() or kind == 2 and bytes() or random(2) == 1
  end
  local items = {}
  for index = 1, pick({ 0, 1, 2, 3, depth == 1 and 16 or 4 }) do
    local key = kind == 4 and bytes() or kind == 5 and random(-1, 14) or index
    items[key] = tree(depth - 1)
  end
  return items
end

-- Each library has a round for every extreme number, and fixed cases.
local rounds, fixed = {}, {}

function rounds.bit(extreme)
  for name in ("tobit bnot bswap band bor bxor lshift rshift arshift rol ror"):gmatch("%S+") do
    call(name, pick({ extreme, number() }), number())
  end
  call("tohex", extreme, random(-9, 9))
end

function fixed.bit()
  local hash = 2166136261
  for _ = 1, 50 do
    hash = call("bxor", hash, random(0, 255)) * 16777619
  end
end

function rounds.cjson(extreme)
  call("encode", extreme)
  call("decode", show(extreme))
  if extreme == extreme then
    call("encode", { [extreme] = 1 })
  end
  local text = call("encode", tree(2)) or "[]"
  call("decode", text)
  local at = random(#text)
  call("decode", text:sub(1, at))
  local stray = pick({ "", " ", '"', "\\", ",", ":", "[", "]", "{", "}", "-", "+", ".", "e", "0" })
  call("decode", text:sub(1, at - 1) .. stray .. text:sub(at + 1))
end

function fixed.cjson()
  for text in ([[0x1p4 -0X1.8P-1 0x.8 0x 0x1p 0xfffffffffffffffff1 0x1p9999 1. -.5 .5 +.5 + 1e 1e+
    1e999 nan(1) nan( -nan infinit Infinity nul "\u0000" "\udc00" "\ud83d\ude00"]]):gmatch("%S+") do
    call("decode", text)
  end
end

function rounds.cmsgpack(extreme)
  local packed = call("pack", tree(2), extreme)
  call("unpack", packed)
  call("unpack_one", packed)
  call("unpack", packed:sub(1, random(#packed)))
  -- The markers of floats and integers.
  call("unpack_one", string.char(random(0xCA, 0xD3)) .. bytes(8))
end

function fixed.cmsgpack()
  local nested = {}
  for _ = 1, 20 do
    nested = { nested }
  end
  call("pack", nested, bytes(255), bytes(256), { [2 ^ 32 + 1] = 1 })
end

function rounds.struct(extreme)
  call("pack", "i8I10fd", extreme, extreme, extreme, extreme)
  local format = pick({ "", "!", "!2", "!4" })
  for _ = 1, 3 do
    local sized = pick({ "i" .. random(8), "I" .. random(16) })
    format = format .. pick({ "", "<", ">", "x", " " })
      .. pick({ "b", "B", "h", "H", "i", "I", "l", "L", "T", "f", "d", sized, sized, sized })
  end
  call("size", format)
  call("unpack", format, bytes(40), random(20))
  format = format .. pick({ "s", "c2" })
  call("unpack", format, call("pack", format, number(), number(), number(), bytes()) or "")
end

function fixed.struct()
  call("size", "b\0b")
  call("unpack", "c1c0", "2abc")
  call("unpack", "bc0", "\255a")
end

for _, extreme in ipairs(extremes) do
  rounds[ARGV[1]](extreme)
end
fixed[ARGV[1]]()
return lines
