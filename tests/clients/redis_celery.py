"""Celery's broker and result backend: python3 redis_celery.py PRODUCER_URL CONSUMER_URL JOBS"""

import redis_jobs as jobs
from celery import Celery, chord

BATCH = 100

app = Celery("jobs", broker=jobs.url, backend=jobs.url)


@app.task(name="double")
def double(job):
    jobs.record(job)
    return 2 * job


@app.task(name="total")
def total(numbers):
    return sum(numbers)


if jobs.is_worker:
    app.worker_main(["--quiet", "worker", "--concurrency=2", "--loglevel=warning"])
else:
    with jobs.worker():
        for start in range(0, jobs.count, BATCH):
            batch = range(start, min(start + BATCH, jobs.count))
            results = [double.delay(job) for job in batch]
            assert [result.get(timeout=jobs.PATIENCE_S) for result in results] == [2 * job for job in batch]
        assert chord([total.s([1, 2]), total.s([3])])(total.s()).get(timeout=jobs.PATIENCE_S) == 6
        assert app.control.ping(timeout=jobs.PATIENCE_S, limit=1)
