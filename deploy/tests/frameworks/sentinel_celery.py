"""Celery with Sentinel for its broker and its results, until it is killed.

A task returns the time at which it was sent, and the caller stores that result. A recent time thus
shows that the caller, the worker and the subscription to results all work.
"""

import subprocess
import sys
import time

from celery import Celery
from celery.exceptions import CeleryError
from kombu.exceptions import KombuError
from redis import RedisError
from sentinels import SENTINEL_KWARGS, SENTINELS, USERINFO

URL = ";".join(f"sentinel://{USERINFO}@{host}:{port}" for host, port in SENTINELS)
OPTIONS = {"master_name": "mymaster", "sentinel_kwargs": SENTINEL_KWARGS}
app = Celery("sentinel_celery", broker=URL, backend=URL)
app.conf.update(
    # The health check is how a worker notices a frozen server.
    broker_transport_options={**OPTIONS, "socket_timeout": 5, "health_check_interval": 5},
    result_backend_transport_options=OPTIONS,
    redis_socket_timeout=5,
)


@app.task(name="echo")
def echo(value):
    time.sleep(0.5)  # a result that is already stored would be found without the subscription
    return value


if __name__ == "__main__":
    worker = ["--app", "sentinel_celery", "worker", "--concurrency", "1"]
    subprocess.Popen([sys.executable, "-m", "celery", *worker])
    while True:
        try:
            result = echo.delay(int(time.time() * 1000)).get(timeout=5)
            app.backend.client.set("time:celery", result)
        # The result backend raises RuntimeError when its attempts to reconnect have failed.
        # Kombu 5.7 raises AttributeError if it reconnects while it declares the queue again: it
        # then publishes on the channel that it has closed, and has sent nothing.
        except (AttributeError, CeleryError, KombuError, RedisError, RuntimeError) as error:
            print(repr(error), flush=True)
        time.sleep(0.5)
