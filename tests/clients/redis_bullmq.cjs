// BullMQ with immediate and delayed jobs: node redis_bullmq.cjs PRODUCER_URL CONSUMER_URL JOBS
const { Queue, Worker } = require("bullmq");

require("./redis_jobs.cjs")(({ producerUrl, consumerUrl, concurrency, work }) => {
  const producer = new Queue("tasks", { connection: { url: producerUrl } });
  const consumer = new Worker("tasks", work, { connection: { url: consumerUrl }, concurrency });
  return { producer, consumer, add: (data, options) => producer.add("task", data, options) };
});
