// Writes and reads with ioredis's default options until it is killed. Usage: sentinel|cluster HOST:PORT...

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

const [mode, ...addresses] = process.argv.slice(2);
const nodes = addresses.map((address) => address.split(":")).map(([host, port]) => ({ host, port: Number(port) }));
const keys = Array.from({ length: 12 }, (_, number) => `node-${mode}-${number}`);
const client = mode === "sentinel" ? new Redis({ sentinels: nodes, name: "any-name" }) : new Redis.Cluster(nodes);
client.on("error", (error) => console.log(error.message));

async function main() {
  const slots = await Promise.all(keys.map((key) => client.cluster("KEYSLOT", key)));
  for (const [first, last] of await client.cluster("SLOTS")) {
    assert.ok(slots.some((slot) => first <= slot && slot <= last));
  }
  for (let value = 0; ; value++) {
    try {
      for (const key of keys) {
        await client.set(key, value);
        assert.equal(await client.get(key), String(value));
      }
      console.log("ok");
    } catch (error) {
      if (error instanceof assert.AssertionError) throw error;
      // A command that is in flight during the kill may fail.
      console.log(error.message);
    }
    await sleep(50);
  }
}

main();
