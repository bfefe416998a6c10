"""arq with immediate and deferred jobs, and results: python3 redis_arq.py PRODUCER_URL CONSUMER_URL JOBS"""

import asyncio
import logging

import arq
import redis_jobs as jobs
from arq.connections import RedisSettings

POLL_S = 0.02

logging.basicConfig(level=logging.WARNING)
settings = RedisSettings.from_dsn(jobs.url)


async def double(_context, job):
    jobs.record(job)
    return 2 * job


async def produce(worker):
    pool = await arq.create_pool(settings)

    async def enqueue(job):
        # arq enqueues under WATCH. If that aborts, it drops the job and returns None.
        handle = await pool.enqueue_job("double", job, _defer_by=None if job % 10 else POLL_S)
        assert handle, f"job {job} was dropped"
        return handle

    for batch in worker.batches():
        handles = [await enqueue(job) for job in batch]
        for job, handle in zip(batch, handles, strict=True):
            assert await handle.result(timeout=jobs.PATIENCE_S, poll_delay=POLL_S) == 2 * job
    assert await pool.queued_jobs() == []
    await pool.aclose()


if jobs.is_worker:
    asyncio.set_event_loop(asyncio.new_event_loop())
    arq.Worker([double], redis_settings=settings, poll_delay=POLL_S, max_jobs=jobs.BATCH).run()
else:
    with jobs.worker() as worker:
        asyncio.run(produce(worker))
