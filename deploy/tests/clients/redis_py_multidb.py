"""redis-py's multi-database client with its lag-aware health check, between two regions.

Usage: redis_py_multidb.py PREFERRED_RESP PREFERRED_HTTP OTHER_RESP OTHER_HTTP (ports)

Prints the name of the cluster that serves it whenever that changes, until it is killed.
"""

import sys
import time

from redis import RedisError
from redis.asyncio.multidb.healthcheck import AbstractHealthCheck, LagAwareHealthCheck
from redis.multidb.client import MultiDBClient
from redis.multidb.config import DatabaseConfig, InitialHealthCheck, MultiDbConfig
from redis.multidb.exception import NoValidDatabaseException, TemporaryUnavailableException

ports = [int(port) for port in sys.argv[1:]]
regions = {ports[0]: ports[1], ports[2]: ports[3]}


class PerRegion(AbstractHealthCheck):
    """One LagAwareHealthCheck for each region: an instance has a single base URL and port."""

    def __init__(self):
        super().__init__(health_check_probes=1, health_check_timeout=10)
        self.checks = {
            resp: LagAwareHealthCheck(rest_api_port=http, lag_aware_tolerance=2000)
            for resp, http in regions.items()
        }

    async def check_health(self, database, hc_client):
        check = self.checks[database.client.get_connection_kwargs()["port"]]
        return await check.check_health(database, hc_client)


databases = [
    DatabaseConfig(
        client_kwargs={"host": "127.0.0.1", "port": port},
        health_check_url="http://127.0.0.1",
        weight=weight,
        grace_period=1,
    )
    for port, weight in zip(regions, [1.0, 0.5])
]
client = MultiDBClient(
    MultiDbConfig(
        databases_config=databases,
        health_checks=[PerRegion()],
        health_check_interval=0.5,
        auto_fallback_interval=1,
        initial_health_check_policy=InitialHealthCheck.ONE_AVAILABLE,
    )
)
serving = None
while True:
    try:
        cluster = client.info("flotilla")["cluster"]
    except (RedisError, NoValidDatabaseException, TemporaryUnavailableException) as error:
        cluster = type(error).__name__  # no region passes while a home moves
    if cluster != serving:
        serving = cluster
        print(cluster, flush=True)
    time.sleep(0.05)
