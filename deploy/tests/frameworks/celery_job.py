"""Celery with Redis as broker and result backend: a task, a delayed task, a chord and a ping."""

import os
import subprocess
import sys

from celery import Celery, chord

URL = f"redis://{os.environ['FIRST_NODE']}"
app = Celery("celery_job", broker=URL, backend=URL)


@app.task(name="add")
def add(a, b):
    return a + b


@app.task(name="total")
def total(numbers):
    return sum(numbers)


if __name__ == "__main__":
    command = [sys.executable, "-m", "celery", "--app", "celery_job", "worker"]
    worker = subprocess.Popen(command, stdout=sys.stderr)
    try:
        assert add.delay(2, 3).get(timeout=90) == 5
        assert add.apply_async((4, 5), countdown=0.5).get(timeout=30) == 9
        assert chord(add.s(n, n) for n in range(5))(total.s()).get(timeout=30) == 20
        assert len(app.control.ping(timeout=30, limit=1)) == 1
    finally:
        worker.terminate()
        worker.wait()
    print("ok")
