-- Changes one element if the collection is as the page shows it. Returns 1 if it did, and otherwise 0.
local key = KEYS[1]
local kind, action, name, value, shown, first, last, unique = unpack(ARGV)

-- The same as `digest` in elements.rs.
local function extend(digest, cell)
  return redis.sha1hex(digest .. redis.sha1hex(cell))
end

-- The digest of the element, or nil if the collection lacks it.
local digest
local expires_ms = 0
if redis.call('TYPE', key).ok ~= kind then
  -- An addition must not recreate a key that has expired or was deleted.
  return 0
elseif kind == 'hash' then
  local current = redis.call('HGET', key, name)
  if current then
    digest = extend(extend('', name), current)
    expires_ms = redis.pcall('HPEXPIRETIME', key, 'FIELDS', 1, name)[1] or 0
    if expires_ms > 0 then digest = extend(digest, string.format('%.0f', expires_ms)) end
  end
elseif kind == 'set' then
  if redis.call('SISMEMBER', key, name) == 1 then digest = extend('', name) end
elseif kind == 'zset' then
  local score = redis.call('ZSCORE', key, name)
  if score then digest = extend(extend('', name), score) end
elseif kind == 'list' and action ~= 'add' then
  -- After a push or a pop, an equal element may have the same index. The whole page identifies it.
  digest = ''
  for index = tonumber(first), tonumber(last) do
    local element = redis.call('LINDEX', key, index)
    if not element then break end
    digest = extend(digest, element)
  end
elseif kind == 'stream' and action ~= 'add' then
  local entry = redis.call('XRANGE', key, name, name, 'COUNT', 1)[1]
  if entry then
    digest = extend('', entry[1])
    for _, word in ipairs(entry[2]) do digest = extend(digest, word) end
  end
end
if digest ~= (action ~= 'add' and shown or nil) then return 0 end

local reply
if action == 'remove' and kind == 'list' then
  -- Redis removes only by value, so the element first gets a unique one.
  redis.call('LSET', key, name, unique)
  reply = redis.pcall('LREM', key, 1, unique)
elseif action == 'remove' then
  reply = redis.pcall(({ hash = 'HDEL', set = 'SREM', zset = 'ZREM', stream = 'XDEL' })[kind], key, name)
elseif kind == 'hash' then
  reply = redis.pcall('HSET', key, name, value)
  if expires_ms > 0 then redis.call('HPEXPIREAT', key, expires_ms, 'FIELDS', 1, name) end
elseif kind == 'set' then
  reply = redis.pcall('SADD', key, name)
elseif kind == 'zset' then
  reply = redis.pcall('ZADD', key, value, name)
elseif kind == 'stream' then
  reply = redis.pcall('XADD', key, '*', name, value)
elseif action == 'add' then
  reply = redis.pcall('RPUSH', key, value)
else
  reply = redis.pcall('LSET', key, name, value)
end
return type(reply) == 'table' and reply.err and reply or 1
