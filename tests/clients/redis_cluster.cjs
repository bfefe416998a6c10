// Like redis_cluster.py, with ioredis.
const assert = require("node:assert/strict");
const fs = require("node:fs");
const { Cluster } = require("ioredis");

const LISTS = 32;
const KILLS = 1;

async function main() {
  const directory = process.env.JOB_DIRECTORY;
  const client = new Cluster([process.argv[2]]);
  let count = 0;
  for (; fs.existsSync(`${directory}/continue`); count++) {
    await client.rpush(`node${count % LISTS}`, count);
    fs.appendFileSync(`${directory}/done`, `${count}\n`);
  }
  const lists = await Promise.all(Array.from({ length: LISTS }, (_, number) => client.lrange(`node${number}`, 0, -1)));
  const stored = lists.flat();
  assert.equal(new Set(stored).size, count);
  assert.ok(stored.length - count <= KILLS);
  console.log(`${count} writes, ${stored.length - count} repeated\nok`);
  client.disconnect();
}

main();
