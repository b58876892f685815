"""Clients that write to a cluster while the playbooks run, and remember what was acknowledged."""

import itertools
import socket
import threading
import time

PAUSE_SECONDS = 0.02
KEYS_PER_READ = 500


class Refused(Exception):
    """An error reply."""


class Client:
    def __init__(self, address: str, port: int = 6379) -> None:
        with socket.create_connection((address, port), timeout=15) as connection:
            self.stream = connection.makefile("rwb")

    def call(self, *words: object):
        parts = [str(word).encode() for word in words]
        self.stream.write(b"*%d\r\n" % len(parts))
        self.stream.writelines(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)
        self.stream.flush()
        return self.reply()

    def reply(self):
        line = self.stream.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionResetError
        kind, rest = line[0], line[1:-2]
        if kind == "-":
            raise Refused(rest)
        if kind == "*":
            return [self.reply() for _ in range(int(rest))]
        if kind == "$":
            return None if rest == "-1" else self.stream.read(int(rest) + 2)[:-2].decode()
        return rest


class Writer(threading.Thread):
    """Writes a new key every few milliseconds, and moves to the next node after a failure."""

    def __init__(self, cluster: str, addresses: list[str]) -> None:
        super().__init__(name=cluster, daemon=True)
        self.addresses = addresses
        self.acknowledged: list[str] = []
        self.errors: list[str] = []
        self.longest_gap = 0.0
        self.stopping = threading.Event()
        self.start()

    def run(self) -> None:
        nodes, client, last = itertools.cycle(self.addresses), None, time.monotonic()
        for number in itertools.count():
            if self.stopping.wait(PAUSE_SECONDS):
                return
            key = f"{self.name}:{number}"
            try:
                client = client or Client(next(nodes))
                assert client.call("SET", key, key) == "OK"
            except (OSError, Refused) as error:
                self.errors.append(repr(error))
                client = None
                continue
            self.acknowledged.append(key)
            self.longest_gap = max(self.longest_gap, time.monotonic() - last)
            last = time.monotonic()

    def stop(self) -> None:
        assert self.is_alive(), f"the writer of {self.name} has failed"
        self.stopping.set()
        self.join()


def missing(client: Client, keys: list[str]) -> list[str]:
    chunks = [keys[at : at + KEYS_PER_READ] for at in range(0, len(keys), KEYS_PER_READ)]
    values = [value for chunk in chunks for value in client.call("MGET", *chunk)]
    return [key for key, value in zip(keys, values, strict=True) if value != key]
