"""A pytest plugin for redis-py's own test suite against a Flotilla node. Bodies of tests are left as
they are, and each test's outcome is recorded.

Tests of what Flotilla has of releases later than INFO says are run too. Some tests leave out the port:
what connects to Redis' own gets to the node.

`--outcomes FILE`: a line of JSON for each test, `{"test", "outcome", "why"}`, with outcome `passed`,
`failed` (also in a fixture) or `skipped` (also those that the suite expects to fail)."""

import json
import re
import socket
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock
from urllib.parse import urlsplit

import pytest

# Redis 8.4: SET with IFEQ and IFNE, and DELEX with them. Redis 7.4 and 8.0: hash field expiry.
LATER = re.compile(
    r"::test_(set_if(eq|ne)|delex(?!_ifdeq))_"
    r"|::test_(hp?expire|hp?ttl|hpersist|hgetdel|hgetex|hsetex|hscan_novalues|hscan_iter_novalues)"
)
# Where a client connects that is told nothing.
DEFAULT_PORT = 6379
# Characters of a reason.
WHY_MAX = 300


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--outcomes", required=True, type=Path, help="where outcomes are written")


class Flotilla:
    def __init__(self, url: str, outcomes: Path) -> None:
        self.url = url
        self.outcomes = outcomes.open("w")
        self.current: dict[str, str] = {}

    @contextmanager
    def default_port(self) -> Iterator[None]:
        port = urlsplit(self.url).port
        connect = socket.socket.connect

        def redirected(one: socket.socket, address: Any) -> None:
            if isinstance(address, tuple) and address[1] == DEFAULT_PORT:
                address = (address[0], port, *address[2:])
            connect(one, address)

        with mock.patch.object(socket.socket, "connect", redirected):
            yield

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self) -> Generator[None, Any, Any]:
        with self.default_port():
            return (yield)

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        for item in items:
            if LATER.search(item.nodeid):
                item.own_markers = [mark for mark in item.own_markers if mark.name != "skipif"]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        # Set up, called, torn down: the first that is not passed tells.
        if report.when == "setup":
            self.current = {"test": report.nodeid, "outcome": "passed", "why": ""}
        if self.current["outcome"] == "passed" and not report.passed:
            self.current["outcome"] = report.outcome
            self.current["why"] = why(report)
        if report.when == "teardown":
            print(json.dumps(self.current), file=self.outcomes, flush=True)


def why(report: pytest.TestReport) -> str:
    """One line."""
    if isinstance(report.longrepr, tuple):  # file, line and reason of a skip
        text = report.longrepr[2].removeprefix("Skipped: ")
    elif hasattr(report, "wasxfail"):
        text = f"expected to fail by the suite: {report.wasxfail}"
    else:
        crash = getattr(report.longrepr, "reprcrash", None)
        text = crash.message if crash else str(report.longrepr)
    return " ".join(text.split())[:WHY_MAX]


def pytest_configure(config: pytest.Config) -> None:
    flotilla = Flotilla(config.getoption("--redis-url"), config.getoption("--outcomes"))
    config.pluginmanager.register(flotilla, "flotilla")
