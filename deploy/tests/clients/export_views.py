"""Reads an export through its DuckDB views.

export_views.py DIR compare ADDRESS NAMESPACE   fails unless the views equal the store
export_views.py DIR query SQL                   prints the rows as JSON
export_views.py DIR delays SINCE_MS             prints percentiles of the delay from commit to file
"""

import json
import sys
from pathlib import Path

import duckdb
import redis


def connect(directory):
    db = duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False})
    db.execute((directory / "view.sql").read_text())
    return db


def text_of(data):
    """What a text column must hold for these bytes."""
    try:
        return data.decode() if all(byte >= 32 or byte in b"\t\n\r" for byte in data) else None
    except UnicodeDecodeError:
        return None


def exported(db):
    """The type, the expiry and the contents of each key."""
    # The other views select from this one, so all of them then show one moment.
    db.execute("CREATE TABLE moment AS FROM state; CREATE OR REPLACE VIEW state AS FROM moment")
    texts = "SELECT key, key_bytes, element, element_bytes, value, value_bytes FROM state"
    for row in db.execute(texts).fetchall():
        for text, data in zip(row[::2], row[1::2]):
            assert text == (None if data is None else text_of(data)), row
    found = db.execute("SELECT key_bytes, type, coalesce(expires_ms, -1) FROM keys").fetchall()
    keys = {key: (kind, expiry, []) for key, kind, expiry in found}
    assert len(keys) == len(found), found
    for query in [
        "value_bytes FROM strings",
        "field_bytes, value_bytes, coalesce(field_expires_ms, -1) FROM hashes ORDER BY 2",
        "index, value_bytes FROM lists ORDER BY 2",
        "member_bytes FROM sets ORDER BY 2",
        "member_bytes, score FROM zsets ORDER BY 2",
        "id, field_bytes, value_bytes FROM streams ORDER BY id_ms, id_seq, index",
    ]:
        for key, *row in db.execute(f"SELECT key_bytes, {query}").fetchall():
            keys[key][2].append(tuple(row))
    return keys


def pairs(words):
    return list(zip(words[::2], words[1::2]))


def stored(address, namespace):
    host, port = address.rsplit(":", 1)
    connection = redis.Connection(host=host, port=int(port), protocol=2)

    def call(*words):
        connection.send_command(*words)
        return connection.read_response()

    def contents(key, kind):
        if kind == "string":
            return [(call("GET", key),)]
        if kind == "hash":
            fields = sorted(pairs(call("HGETALL", key)))
            ends = call("HPEXPIRETIME", key, "FIELDS", len(fields), *(name for name, _ in fields))
            return [(*field, end) for field, end in zip(fields, ends)]
        if kind == "list":
            return list(enumerate(call("LRANGE", key, 0, -1)))
        if kind == "set":
            return sorted((member,) for member in call("SMEMBERS", key))
        if kind == "zset":
            members = pairs(call("ZRANGE", key, 0, -1, "WITHSCORES"))
            return sorted((member, float(score)) for member, score in members)
        entries = call("XRANGE", key, "-", "+")
        return [(name.decode(), *pair) for name, words in entries for pair in pairs(words)]

    call("SELECT", namespace)
    kinds = {key: call("TYPE", key).decode() for key in call("KEYS", "*")}
    return {
        key: (kind, call("PEXPIRETIME", key), contents(key, kind))
        for key, kind in kinds.items()
        if kind != "none"
    }


def compare(db, address, namespace):
    found, expected = exported(db), stored(address, namespace)
    for key in sorted(found.keys() | expected.keys()):
        if found.get(key) != expected.get(key):
            sys.exit(f"{key}: {found.get(key)!r:.800}\ninstead of {expected.get(key)!r:.800}")
    kinds = [kind for kind, _, _ in found.values()]
    return {kind: kinds.count(kind) for kind in sorted(set(kinds))}


def delays(db, directory, since_ms):
    # A file's change time is that of its rename into the directory.
    files = [
        (*map(int, path.name.split(".")[0].split("-")), path.stat().st_ctime_ns / 1e6)
        for path in (directory / "data").iterdir()
    ]
    db.execute("CREATE TABLE files (first_seq BIGINT, last_seq BIGINT, published_ms DOUBLE)")
    db.executemany("INSERT INTO files VALUES (?, ?, ?)", files)
    count, (p50, p99) = db.execute(
        """SELECT count(*), quantile_disc(published_ms - time_ms, [0.5, 0.99]) FROM changes
        JOIN files ON seq BETWEEN first_seq AND last_seq WHERE time_ms >= ?""",
        [int(since_ms)],
    ).fetchone()
    return {"records": count, "p50_ms": round(p50), "p99_ms": round(p99)}


def main(directory, action, *arguments):
    db = connect(Path(directory))
    if action == "compare":
        result = compare(db, *arguments)
    elif action == "delays":
        result = delays(db, Path(directory), *arguments)
    else:
        result = db.execute(*arguments).fetchall()
    print(json.dumps(result))


if __name__ == "__main__":
    main(*sys.argv[1:])
