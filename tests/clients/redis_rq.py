"""RQ, which keeps results in streams: python3 redis_rq.py PRODUCER_URL CONSUMER_URL JOBS"""

import redis
import redis_jobs as jobs
import rq

# The socket timeout must be longer than the blocking reads.
queue = rq.Queue(connection=redis.Redis.from_url(jobs.url, socket_timeout=1000))

if jobs.is_worker:
    rq.SimpleWorker([queue], connection=queue.connection).work(logging_level="WARNING")
else:
    with jobs.worker() as worker:
        for batch in worker.batches():
            first, *_ = [queue.enqueue(jobs.record, job) for job in batch]
            result = first.latest_result(timeout=jobs.PATIENCE_S)
            assert result.type == result.Type.SUCCESSFUL, result
    assert (queue.count, queue.failed_job_registry.count) == (0, 0)
