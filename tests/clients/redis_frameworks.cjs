// What npm has for limits, sessions and caches in a Redis, against a node: node redis_frameworks.cjs HOST PORT

const assert = require('node:assert/strict');
const { Redis } = require('ioredis');
const { RateLimiterRedis } = require('rate-limiter-flexible');
const { createClient } = require('redis');
const session = require('express-session');
// This package exports its name only to `import`, which ignores NODE_PATH.
const { RedisStore } = require(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);

const [host, port] = process.argv.slice(2);

async function main() {
  const redis = new Redis({ host, port: Number(port), db: 6 });
  await redis.flushdb();
  assert.equal(await redis.set('a', '1', 'EX', 100), 'OK');
  assert.deepEqual(await redis.multi().incr('a').get('a').exec(), [[null, 2], [null, '2']]);
  redis.defineCommand('take', { numberOfKeys: 1, lua: "return redis.call('decrby', KEYS[1], ARGV[1])" });
  assert.equal(await redis.take('a', 2), 0);
  assert.deepEqual(await redis.pipeline().set('b', 'x').get('b').exec(), [[null, 'OK'], [null, 'x']]);

  for (const storeClient of [redis]) {
    const limiter = new RateLimiterRedis({ storeClient, points: 5, duration: 60, keyPrefix: 'limit' });
    const tried = await Promise.allSettled(Array.from({ length: 20 }, () => limiter.consume('somebody')));
    assert.equal(tried.filter(({ status }) => status === 'fulfilled').length, 5);
    const left = await limiter.get('somebody');
    assert.equal(left.remainingPoints, 0);
    await limiter.delete('somebody');
    assert.equal((await limiter.consume('somebody', 2)).remainingPoints, 3);
  }

  const client = createClient({ url: `redis://${host}:${port}/7` });
  await client.connect();
  await client.flushDb();
  const store = new RedisStore({ client, prefix: 's:' });
  assert.ok(store instanceof session.Store);
  const kept = { cookie: { maxAge: 60000 }, user: 'ann' };
  await store.set('1', kept);
  assert.deepEqual(await store.get('1'), kept);
  await store.touch('1', kept);
  assert.equal(await store.length(), 1);
  assert.deepEqual(await store.ids(), ['1']);
  assert.equal((await store.all()).length, 1);
  await store.destroy('1');
  assert.equal((await store.get('1')) ?? null, null);
  await store.clear();
  await client.close();
  redis.disconnect();
}

main().then(() => console.log('ok'), (error) => { console.error(error); process.exit(1); });
