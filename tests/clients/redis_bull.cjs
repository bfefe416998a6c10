// Bull with immediate and delayed jobs: node redis_bull.cjs PRODUCER_URL CONSUMER_URL JOBS
const Queue = require("bull");

require("./redis_jobs.cjs")(({ producerUrl, consumerUrl, concurrency, work }) => {
  const [producer, consumer] = [producerUrl, consumerUrl].map((url) => new Queue("jobs", url));
  consumer.process(concurrency, work);
  return { producer, consumer, add: (data, options) => producer.add(data, options) };
});
