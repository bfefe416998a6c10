"""Celery with results, a chord and redelivery: python3 redis_celery.py PRODUCER_URL CONSUMER_URL JOBS"""

import logging
import os
import warnings

import redis_jobs as jobs
from celery import Celery, chord
from celery.exceptions import SecurityWarning

ABANDONED = 10

app = Celery("jobs", broker=jobs.url, backend=jobs.url)


@app.task(name="double")
def double(job):
    jobs.record(job)
    return 2 * job


@app.task(name="total")
def total(numbers):
    return sum(numbers)


def prefetch_and_crash():
    if os.fork() == 0:
        queue = app.connection_for_read().SimpleQueue(app.amqp.queues["celery"])
        for _ in range(ABANDONED):
            queue.get(timeout=jobs.PATIENCE_S)
        os._exit(0)
    assert os.wait()[1] == 0


def is_unexpected(record):
    """KV disconnects the subscribers if a leader dies between a commit and its messages. The worker then reconnects."""
    return "Connection to broker lost" not in record.getMessage()


if jobs.is_worker:
    logging.getLogger("celery.worker.consumer.consumer").addFilter(is_unexpected)
    # The default warns at each reconnection.
    app.conf.worker_cancel_long_running_tasks_on_connection_loss = True
    # Tests may run as root.
    warnings.simplefilter("ignore", SecurityWarning)
    # The worker restores overdue tasks only when it starts. Later it would repeat those that it has prefetched itself.
    app.conf.broker_transport_options = {"visibility_timeout": 0.01, "unacked_restore_interval": 86400}
    app.worker_main(["--quiet", "worker", "--concurrency=2", "--loglevel=warning", "--without-mingle"])
else:
    client = app.backend.client
    for job in range(ABANDONED):
        double.apply_async((job,), ignore_result=True)
    prefetch_and_crash()
    assert (client.llen("celery"), client.hlen("unacked")) == (0, ABANDONED)
    with jobs.worker() as worker:
        assert worker.wait_for(ABANDONED), "the overdue tasks were not redelivered"
        for batch in worker.batches(ABANDONED):
            results = [double.delay(job) for job in batch]
            assert [result.get(timeout=jobs.PATIENCE_S) for result in results] == [2 * job for job in batch]
        assert chord([total.s([1, 2]), total.s([3])])(total.s()).get(timeout=jobs.PATIENCE_S) == 6
        assert app.control.ping(timeout=jobs.PATIENCE_S, limit=1)
    assert client.exists("celery", "unacked", "unacked_index") == 0
