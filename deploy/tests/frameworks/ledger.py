"""What the forwarding programs share. tests/cluster/forwarding/frameworks.rs reads the ledger."""

import os
import time

REGION = os.environ["REGION"]
LEDGER = os.environ["LEDGER"]


def new_job(queue):
    return f"{REGION}:{queue}:{int(time.time() * 1000)}"


def record(event, job):
    with open(LEDGER, "a") as ledger:
        ledger.write(f"{event} {job}\n")
