"""RQ: a job, a job that depends on it, and a job that fails."""

import operator
import os
import subprocess
import sys

from redis import Redis
from rq import Queue

URL = f"redis://{os.environ['FIRST_NODE']}"
queue = Queue(connection=Redis.from_url(URL))
first = queue.enqueue(operator.add, 2, 3)
second = queue.enqueue(operator.mul, 4, 5, depends_on=first)
failing = queue.enqueue(operator.truediv, 1, 0)

worker = [sys.executable, "-m", "rq.cli", "worker", "--burst", "--url", URL]
subprocess.run(worker, stdout=sys.stderr, check=True)

assert (first.return_value(), second.return_value()) == (5, 20)
assert "ZeroDivisionError" in failing.latest_result().exc_string
assert queue.failed_job_registry.get_job_ids() == [failing.id]
assert queue.count == 0
print("ok")
