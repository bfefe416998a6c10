// Shared by Bull and BullMQ, whose scripts take PRODUCER_URL CONSUMER_URL JOBS and print the jobs per second.
// See redis_jobs.py for JOB_DIRECTORY.
const assert = require("node:assert/strict");
const fs = require("node:fs");

const PATIENCE_MS = 120_000;
const CONCURRENCY = 16;
const IN_FLIGHT = 50;

const [producerUrl, consumerUrl, count] = process.argv.slice(2);
const directory = process.env.JOB_DIRECTORY;

function fail(error) {
  console.error(error);
  process.exit(1);
}

// `connect` returns the producer, the consumer and a function that adds a job.
async function main(connect) {
  const runs = [];
  const pending = new Map();
  const watchdog = setTimeout(() => fail(`jobs that did not complete: ${[...pending.keys()]}`), PATIENCE_MS);
  async function work({ data: { number } }) {
    runs[number] += 1;
    if (directory) fs.appendFileSync(`${directory}/done`, `${number}\n`);
  }
  const { producer, consumer, add } = connect({ producerUrl, consumerUrl, concurrency: CONCURRENCY, work });
  for (const client of [producer, consumer]) client.on("error", fail);
  consumer.on("failed", (_, error) => fail(error));
  consumer.on("stalled", (job) => fail(`job ${job.id ?? job} has stalled`));
  consumer.on("completed", (job) => pending.get(job.data.number)?.());

  async function produce() {
    while (runs.length < Number(count) || (directory && fs.existsSync(`${directory}/continue`))) {
      const number = runs.push(0) - 1;
      const completion = new Promise((resolve) => pending.set(number, resolve));
      await add({ number }, { removeOnComplete: true, delay: number % 100 ? 0 : 5 });
      await completion;
      pending.delete(number);
      watchdog.refresh();
    }
  }

  await producer.getJobCounts();
  const start = performance.now();
  await Promise.all(Array.from({ length: IN_FLIGHT }, produce));
  const seconds = (performance.now() - start) / 1000;
  assert.deepEqual(Object.entries(await producer.getJobCounts()).filter(([, jobs]) => jobs > 0), []);
  await Promise.all([producer.close(), consumer.close()]);
  clearTimeout(watchdog);
  assert.deepEqual([...runs.entries()].filter(([, times]) => times !== 1), []);
  console.log(`${runs.length} jobs, ${Math.round(runs.length / seconds)} jobs/s\nok`);
}

module.exports = (connect) => main(connect).catch(fail);
