"""Shared by the job queue scripts, which take PRODUCER_URL CONSUMER_URL JOBS and start themselves again as a worker.

The worker records each job in a file, so the record does not depend on the server under test.
"""

import collections
import contextlib
import os
import subprocess
import sys
import tempfile
import time

PATIENCE_S = 120

is_worker = "JOB_RECORD" in os.environ
url = sys.argv[2 if is_worker else 1]
count = int(sys.argv[3])


def record(job):
    with open(os.environ["JOB_RECORD"], "a") as file:
        file.write(f"{job}\n")


@contextlib.contextmanager
def worker():
    """Runs a worker until it has done `count` jobs, and asserts that it did each of them once."""
    with tempfile.NamedTemporaryFile("r") as file:
        process = subprocess.Popen([sys.executable, *sys.argv], env={**os.environ, "JOB_RECORD": file.name})
        try:
            yield
            done, last_progress = "", time.monotonic()
            while done.count("\n") < count and time.monotonic() - last_progress < PATIENCE_S:
                assert process.poll() is None, "the worker has exited"
                if new := file.read():
                    done, last_progress = done + new, time.monotonic()
                time.sleep(0.05)
        finally:
            process.terminate()
            try:
                process.wait(PATIENCE_S)
            finally:
                process.kill()
        runs = collections.Counter(map(int, (done + file.read()).split()))
        wrong = {job: runs[job] for job in range(count) if runs[job] != 1}
        assert not wrong, f"jobs and how often they ran: {wrong}"
    print("ok")
