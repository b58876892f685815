"""One region's Celery worker, and a caller that waits for results, until they are killed."""

import itertools
import os
import subprocess
import sys
import time

from celery.exceptions import CeleryError
from celery_job import app
from kombu.exceptions import KombuError
from kombu.transport.redis import Transport
from ledger import REGION, new_job, record
from redis import Redis, RedisError
from redis.exceptions import TryAgainError

parse_response = Redis.parse_response
deliver = Transport._deliver


def parse_and_record(client, connection, command, **options):
    """Records each BRPOP that may have removed a job without returning it."""
    try:
        return parse_response(client, connection, command, **options)
    except RedisError as error:
        if command == "BRPOP" and not isinstance(error, TryAgainError):
            record("unanswered", f"{REGION}:{time.time_ns()} {error}")
        raise


def deliver_and_record(transport, message, queue):
    """Records each popped job that kombu drops because it cannot add it to `unacked`."""
    try:
        deliver(transport, message, queue)
    except RedisError:
        if job := message["headers"].get("id"):
            record("dropped", f"{REGION} {job}")
        raise


Redis.parse_response = parse_and_record
Transport._deliver = deliver_and_record


@app.task(name="echo")
def echo(job):
    record("ran", job)
    time.sleep(0.3)  # a result that is already stored would be found without the subscription
    return job


if __name__ == "__main__":
    command = [sys.executable, "-m", "celery", "--app", "forwarding_celery", "worker"]
    command += ["--concurrency", "1", "--hostname", REGION, "--queues", f"{REGION},shared"]
    if REGION == "east":
        # The test kills this worker's server. Celery 5.7's default pool can then hang, also with
        # Redis: a reconnect discards the half-read message of a child that failed meanwhile.
        command += ["--pool", "threads"]
    worker = subprocess.Popen(command)
    for queue in itertools.cycle(os.environ["QUEUES"].split(",")):
        # Without broker_channel_error_retry, an error reply to a fetch stops the worker.
        if worker.poll() is not None:
            record("exited", REGION)
            worker = subprocess.Popen(command)
        job = new_job(queue)
        try:
            result = echo.apply_async((job,), queue=queue, task_id=job)
            record("added", job)
            if queue != "kept":
                record("answered", result.get(timeout=5))
        # The result backend raises RuntimeError when its attempts to reconnect have failed.
        except (CeleryError, KombuError, RedisError, RuntimeError) as error:
            print(repr(error), flush=True)
        time.sleep(0.1)
