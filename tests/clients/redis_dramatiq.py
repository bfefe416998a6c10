"""Dramatiq with immediate and delayed messages: python3 redis_dramatiq.py PRODUCER_URL CONSUMER_URL JOBS"""

import logging
import signal

import dramatiq
import redis_jobs as jobs
from dramatiq.brokers.redis import RedisBroker

logging.basicConfig(level=logging.WARNING)
broker = RedisBroker(url=jobs.url)
dramatiq.set_broker(broker)


@dramatiq.actor
def run(job):
    jobs.record(job)


if jobs.is_worker:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    broker.emit_after("process_boot")
    consumer = dramatiq.Worker(broker, worker_timeout=100)
    consumer.start()
    signal.sigwait([signal.SIGTERM])
    consumer.stop()
else:
    with jobs.worker() as worker:
        for batch in worker.batches():
            for job in batch:
                run.send_with_options(args=(job,), delay=None if job % 10 else 20)
        broker.join(run.queue_name, timeout=jobs.PATIENCE_S * 1000)
