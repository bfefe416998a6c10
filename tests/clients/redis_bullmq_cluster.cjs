// BullMQ in Cluster mode, with tagged queues in several shards. The arguments are those of redis_cluster.py.
const assert = require("node:assert/strict");
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { Cluster } = require("ioredis");

const directory = process.env.JOB_DIRECTORY;

async function run(name) {
  const connection = new Cluster([process.argv[2]], { redisOptions: { maxRetriesPerRequest: null } });
  const runs = [];
  async function work({ data: { number } }) {
    runs[number] += 1;
    fs.appendFileSync(`${directory}/done`, `${number}\n`);
  }
  const queue = new Queue(name, { connection });
  // If a node dies with the reply that hands out a job, the job waits until its lock has expired.
  const worker = new Worker(name, work, { connection, lockDuration: 15_000, stalledInterval: 1000 });
  worker.on("error", (error) => console.log(error.message));
  while (fs.existsSync(`${directory}/continue`)) {
    const number = runs.push(0) - 1;
    // The ID makes it harmless that ioredis repeats a command without a reply.
    await queue.add("task", { number }, { jobId: `job${number}` });
    await sleep(20);
  }
  while ((await queue.getCompletedCount()) < runs.length) await sleep(50);
  assert.deepEqual([...runs.entries()].filter(([, times]) => times !== 1), []);
  return runs.length;
}

Promise.all(["{a}", "{b}", "{c}", "{d}"].map(run)).then((counts) => {
  console.log(`${counts.join(" + ")} jobs\nok`);
  process.exit(0);
});
