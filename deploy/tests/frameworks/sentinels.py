"""What the Sentinel programs share: the addresses, the manual's user and its options."""

import os

ADDRESSES = [address.split(":") for address in os.environ["SENTINELS"].split(",")]
SENTINELS = [(host, int(port)) for host, port in ADDRESSES]
LOGIN = {"username": "app", "password": "a-long-random-password"}
USERINFO = "{username}:{password}".format(**LOGIN)
# By default redis-py retries a dead Sentinel for seconds before it asks the next.
SENTINEL_KWARGS = {"socket_timeout": 1, "retry": None, **LOGIN}
