// Two socket.io servers joined by the Redis adapter: node redis_socketio.cjs PRODUCER_URL CONSUMER_URL MESSAGES

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { createServer } = require('node:http');
const { createAdapter, createShardedAdapter } = require('@socket.io/redis-adapter');
const { createClient } = require('redis');
const { Server } = require('socket.io');
const { io } = require('socket.io-client');

const PATIENCE_MS = 120000;
const [producerUrl, consumerUrl, count] = process.argv.slice(2);
const watchdog = setTimeout(() => assert.fail('no progress'), PATIENCE_MS);

async function serve(url, adapter) {
  const clients = await Promise.all([createClient({ url }).connect(), createClient({ url }).connect()]);
  const http = createServer().listen(0, '127.0.0.1');
  const server = new Server(http, { adapter: adapter(...clients, { requestsTimeout: PATIENCE_MS }) });
  await once(http, 'listening');
  // The reply follows the confirmations of the adapter's subscriptions.
  return { server, port: http.address().port, subscribed: () => clients[1].ping() };
}

async function check(adapter) {
  const [producer, consumer] = [await serve(producerUrl, adapter), await serve(consumerUrl, adapter)];
  const client = io(`http://127.0.0.1:${consumer.port}`, { transports: ['websocket'] });
  const [socket] = await once(consumer.server, 'connection');
  await socket.join('room');
  await Promise.all([producer.subscribed(), consumer.subscribed()]);

  const sent = Array.from({ length: Number(count) }, (_, index) => index);
  const received = [];
  client.on('message', (index) => { received.push(index); watchdog.refresh(); });
  const ended = new Promise((resolve) => client.on('end', resolve));
  producer.server.to('elsewhere').emit('message', -1);
  sent.forEach((index) => producer.server.to('room').emit('message', index));
  producer.server.to('room').emit('end');
  await ended;
  assert.deepEqual(received, sent);

  // A request to all servers waits for as many replies as PUBSUB counts subscribers.
  assert.equal(await producer.server.of('/').adapter.serverCount(), 2);
  assert.deepEqual((await producer.server.in('room').fetchSockets()).map(({ id }) => id), [socket.id]);
}

check(createAdapter).then(() => check(createShardedAdapter)).then(
  () => { console.log('ok'); process.exit(0); },
  (error) => { console.error(error); process.exit(1); },
);
