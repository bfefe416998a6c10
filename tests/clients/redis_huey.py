"""Huey with immediate and scheduled tasks, results and a lock: python3 redis_huey.py PRODUCER_URL CONSUMER_URL JOBS"""

import redis_jobs as jobs
from huey import RedisHuey

huey = RedisHuey("jobs", url=jobs.url)


@huey.task()
def double(job):
    with huey.lock_task(f"lock-{job}"):
        jobs.record(job)
    return 2 * job


if jobs.is_worker:
    huey.create_consumer(workers=2, periodic=False).run()
else:
    with jobs.worker():
        results = [double(job) if job % 10 else double.schedule((job,), delay=1) for job in range(jobs.count)]
        for job, result in enumerate(results):
            assert result.get(blocking=True, timeout=jobs.PATIENCE_S) == 2 * job
        assert huey.pending_count() == huey.scheduled_count() == 0
