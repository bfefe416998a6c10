-- Runs once per interpreter, and builds the globals that scripts see.
--
-- Lua 5.1 has no read-only tables, so scripts get empty proxies. `registry[metatable of a proxy]` is the table behind
-- it; library/guards.rs uses that to make raw reads work and raw writes fail.
local registry, refuse_write, refuse_global = ...
local rawset, setmetatable, string = registry.rawset, registry.setmetatable, string

local function readonly(contents, visible_metatable)
  local metatable = { __index = contents, __newindex = refuse_write, __metatable = visible_metatable or false }
  registry[metatable] = contents
  return setmetatable({}, metatable)
end

local globals = setmetatable({}, { __index = refuse_global })
for _, name in ipairs {
  "_VERSION", "assert", "collectgarbage", "error", "gcinfo", "getmetatable", "ipairs", "load", "loadstring", "next",
  "pairs", "pcall", "rawequal", "rawget", "rawset", "select", "setmetatable", "tonumber", "tostring", "type", "unpack",
  "xpcall",
} do
  globals[name] = _G[name]
end
for _, name in ipairs { "bit", "cjson", "cmsgpack", "coroutine", "math", "os", "string", "struct", "table" } do
  globals[name] = readonly(_G[name])
end
local environment = readonly(globals, readonly { __index = refuse_global })
globals._G = environment

-- For `cjson.decode_array_with_array_mt`.
registry.array_metatable = readonly { __is_cjson_array = true }

local string_metatable = getmetatable("")
string_metatable.__metatable = readonly { __index = globals.string }

-- As in Redis 7, pcall returns the text of an error reply. Earlier releases of KV returned the table, so `.err` of
-- such a text is the text itself.
local caught
local function index_caught(text, key)
  if key == "err" and caught[text] then return text end
  return string[key]
end
function registry.on_caught(text)
  caught = caught or {}
  caught[text] = true
  string_metatable.__index = index_caught
end

-- A library has no KEYS and ARGV, and its `redis` is read-only. That has `register_function` while the top level runs.
local library_redis = setmetatable({}, { __index = redis })
local library_proxy = readonly(library_redis)
function registry.set_registration(register_function)
  library_redis.register_function = register_function
  globals.KEYS, globals.ARGV, globals.redis = nil, nil, library_proxy
  rawset(environment, "KEYS", nil)
  rawset(environment, "ARGV", nil)
  rawset(environment, "redis", nil)
end

-- A script may assign to KEYS, ARGV and redis, and to their fields: each run gets new tables.
local redis_metatable = { __index = redis, __metatable = false }
registry[redis_metatable] = redis
function registry.reset(keys, arguments)
  local redis = setmetatable({}, redis_metatable)
  globals.KEYS, globals.ARGV, globals.redis = keys, arguments, redis
  rawset(environment, "KEYS", keys)
  rawset(environment, "ARGV", arguments)
  rawset(environment, "redis", redis)
  caught, string_metatable.__index, library_redis.register_function = nil, string, nil
end

-- Lua creates these messages outside protected mode, where a failed allocation would exit the process. While they
-- stay interned, they need no allocation.
registry.messages = { "error in error handling", "C stack overflow", "cannot resume non-suspended coroutine" }

registry.compiled, registry.tostring = {}, tostring
return environment
