"""Shared by the job queue scripts, which take PRODUCER_URL CONSUMER_URL JOBS and start themselves again as a worker.

The worker records each job in the file `done`, so the record does not depend on the server under test. A test can
choose the file's directory with JOB_DIRECTORY. While that contains a file `continue`, `batches` goes beyond JOBS.
"""

import collections
import contextlib
import os
import pathlib
import subprocess
import sys
import tempfile
import time

PATIENCE_S = 120

is_worker = "JOB_WORKER" in os.environ
url = sys.argv[2 if is_worker else 1]
count = int(sys.argv[3])
BATCH = min(50, count // 2)


def path(name):
    return pathlib.Path(os.environ["JOB_DIRECTORY"], name)


def record(job):
    with path("done").open("a") as file:
        file.write(f"{job}\n")


class Worker:
    def __init__(self):
        path("done").touch()
        self.process = subprocess.Popen([sys.executable, *sys.argv], env={**os.environ, "JOB_WORKER": "1"})
        self.expected = count

    def wait_for(self, total):
        """Returns whether `total` jobs ran before progress stopped."""
        before, last_progress = 0, time.monotonic()
        while (done := path("done").read_bytes().count(b"\n")) < total:
            assert self.process.poll() is None, "the worker has exited"
            if done > before:
                before, last_progress = done, time.monotonic()
            elif time.monotonic() - last_progress > PATIENCE_S:
                return False
            time.sleep(0.01)
        return True

    def batches(self, start=0):
        """Yields ranges of jobs to enqueue, at most two ahead of the worker."""
        while (start < count or path("continue").exists()) and self.wait_for(start - BATCH):
            yield range(start, start + BATCH)
            start += BATCH
        self.expected = start

    def stop(self):
        self.process.terminate()
        try:
            self.process.wait(PATIENCE_S)
        finally:
            self.process.kill()


@contextlib.contextmanager
def worker():
    """Runs a worker until it has done all jobs, and asserts that it did each of them once."""
    with tempfile.TemporaryDirectory() as directory:
        os.environ.setdefault("JOB_DIRECTORY", directory)
        running = Worker()
        try:
            yield running
            running.wait_for(running.expected)
        finally:
            running.stop()
        runs = collections.Counter(map(int, path("done").read_text().split()))
        wrong = {job: runs[job] for job in range(running.expected) if runs[job] != 1}
        assert not wrong, f"jobs and how often they ran: {wrong}"
    print(f"{running.expected} jobs\nok")
