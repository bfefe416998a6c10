-- Runs once per interpreter, after sandbox.lua, and implements `redis.register_function`.
local registry = ...

local FLAGS = { "no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys" }
local TYPES = { function_name = "string", description = "string", callback = "function", flags = "table" }

local function check(condition, message)
  if not condition then error { err = "ERR " .. message } end
end

local function parse_flags(given)
  local is_given, flags = {}, {}
  for _, flag in ipairs(given) do
    is_given[type(flag) == "string" and flag:lower()] = true
  end
  for _, flag in ipairs(FLAGS) do
    if is_given[flag] then flags[#flags + 1], is_given[flag] = flag, nil end
  end
  check(next(is_given) == nil, "unknown flag given")
  return flags
end

local function parse_arguments(...)
  local count, first, second = select("#", ...), ...
  if count == 2 then
    check(type(first) == "string", "first argument to redis.register_function must be a string")
    check(type(second) == "function", "second argument to redis.register_function must be a function")
    return { function_name = first, callback = second }
  end
  check(count == 1, "wrong number of arguments to redis.register_function")
  check(type(first) == "table",
    "calling redis.register_function with a single argument is only applicable to Lua table")
  local named = {}
  for name, value in pairs(first) do
    name = type(name) == "string" and name:lower()
    check(TYPES[name], "unknown argument given to redis.register_function")
    check(type(value) == TYPES[name], name .. " argument given to redis.register_function must be a " .. TYPES[name])
    named[name] = value
  end
  check(named.function_name, "redis.register_function must get a function name argument")
  check(named.callback, "redis.register_function must get a callback argument")
  return named
end

local loaded

-- Runs a library's top level. With `lists`, returns the name, description and flags of each function. Otherwise keeps
-- their callbacks.
function registry.run_library(chunk, lists)
  local callbacks, list, is_loading = {}, {}, true
  registry.set_registration(function(...)
    check(is_loading, "redis.register_function can only be called on FUNCTION LOAD command")
    local arguments = parse_arguments(...)
    local name = arguments.function_name
    check(name:find("^[%w_]+$"),
      "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
    check(not callbacks[name:lower()], "Function already exists in the library")
    callbacks[name:lower()] = arguments.callback
    if lists then
      list[#list + 1] = { name, arguments.description or false, parse_flags(arguments.flags or {}) }
    end
  end)
  chunk()
  is_loading = false
  loaded = not lists and callbacks
  return list
end

-- Prepares the globals for a call of the loaded library, and returns the callback.
function registry.find_function(name)
  registry.set_registration(nil)
  return loaded[name:lower()] or check(false, "Function not found")
end
