// npm's redis against a node: node redis_client.mjs HOST PORT

import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

// Modules are looked for where NODE_PATH says, which `import` does not.
const { createClient } = createRequire(import.meta.url)('redis');

const [host, port] = process.argv.slice(2);
for (const RESP of [2, 3]) {
  const client = createClient({ socket: { host, port: Number(port) }, RESP });
  client.on('error', (error) => { throw error; });
  await client.connect();
  await client.del(['js', 'js:n', 'js:a', 'js:b']);
  assert.equal(await client.set('js', 'bar', { EX: 100 }), 'OK');
  assert.equal(await client.get('js'), 'bar');
  assert.equal(await client.set('js', 'other', { NX: true }), null);
  assert.equal(await client.incrBy('js:n', 5), 5);
  await client.mSet({ 'js:a': '1', 'js:b': '2' });
  assert.deepEqual(await client.mGet(['js:a', 'none', 'js:b']), ['1', null, '2']);
  // Commands that are not waited for go out as one pipeline.
  const numbers = Array.from({ length: 1000 }, (_, number) => number);
  await Promise.all(numbers.map((number) => client.set(`js:many:${number}`, `${number}`, { EX: 100 })));
  const read = await Promise.all(numbers.map((number) => client.get(`js:many:${number}`)));
  assert.deepEqual(read, numbers.map(String));
  const found = [];
  for await (const keys of client.scanIterator({ MATCH: 'js:?' })) found.push(...keys);
  assert.deepEqual(found.sort(), ['js:a', 'js:b', 'js:n']);
  await assert.rejects(client.incr('js'), /not an integer/);
  assert.deepEqual(await client.multi().set('js:tx', '1').incr('js:tx').exec(), ['OK', 2]);
  await client.hSet('js:hash', 'field', 'value');
  assert.deepEqual({ ...await client.hGetAll('js:hash') }, { field: 'value' });
  await assert.rejects(client.get('js:hash'), /WRONGTYPE/);
  assert.equal(await client.getDel('js'), 'bar');
  await client.close();
}
console.log('ok');
