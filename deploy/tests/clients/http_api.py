"""The HTTP API, with Python's own HTTP client. Each response is checked against the OpenAPI
description that the node serves.

Usage: http_api.py SCENARIO ARGUMENT...; a scenario is one of the functions in SCENARIOS.
"""

import base64
import http.client
import json
import operator
import socket
import ssl
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor

TYPES = {
    "string": str,
    "integer": int,
    "boolean": bool,
    "array": list,
    "object": dict,
    "null": type(None),
}


class Api:
    def __init__(self, url, login=None, context=None):
        self.url, self.login, self.spec = url, login, None
        # No proxy from the environment.
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        self.opener = urllib.request.build_opener(*handlers)
        self.spec = self.get("/openapi.json")

    def send(self, path, body=None, headers=None, method=None):
        """Returns the status and the JSON of a response."""
        sent = {"Content-Type": "application/json"} if body is not None else {}
        if self.login:
            sent["Authorization"] = "Basic " + base64.b64encode(self.login.encode()).decode()
        data = json.dumps(body).encode() if isinstance(body, dict) else body
        request = urllib.request.Request(self.url + path, data, sent | (headers or {}))
        request.method = method or request.get_method()
        try:
            response = self.opener.open(request, timeout=120)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            status, answer = response.status, json.load(response)
            assert "Access-Control-Allow-Origin" not in response.headers
            assert (status == 401) == ("WWW-Authenticate" in response.headers)
        if self.spec:
            self.check(path.split("?")[0], request.method.lower(), body, status, answer)
        return status, answer

    def check(self, path, method, body, status, answer):
        operation = self.spec["paths"].get(path, {}).get(method)
        if not operation:
            assert self.fits(answer, {"$ref": "#/components/schemas/Failure"}), answer
            return
        responses = operation["responses"]
        parts = [(answer, self.resolve(responses.get(str(status), responses["default"])))]
        if status < 300 and isinstance(body, dict):
            parts.append((body, operation["requestBody"]))
        for value, part in parts:
            assert self.fits(value, part["content"]["application/json"]["schema"]), (path, value)

    def resolve(self, part):
        if "$ref" not in part:
            return part
        _, _, kind, name = part["$ref"].split("/")
        return self.spec["components"][kind][name]

    def fits(self, value, schema):
        """Stricter than JSON Schema: every field must be described."""
        schema = self.resolve(schema)
        if "oneOf" in schema:
            return sum(self.fits(value, one) for one in schema["oneOf"]) == 1
        if "enum" in schema:
            return value in schema["enum"]
        names = schema["type"] if isinstance(schema["type"], list) else [schema["type"]]
        if type(value) not in [TYPES[name] for name in names]:
            return False
        if isinstance(value, list):
            return all(self.fits(item, schema["items"]) for item in value)
        if not isinstance(value, dict) or len(schema) == 1:
            return True
        fields, other = schema.get("properties", {}), schema.get("additionalProperties")
        return set(schema.get("required", [])) <= set(value) and all(
            fields.get(name, other) and self.fits(item, fields.get(name, other))
            for name, item in value.items()
        )

    def get(self, path, **query):
        status, answer = self.send(f"{path}?{urllib.parse.urlencode(query)}")
        assert status == 200, (path, status, answer)
        return answer

    def post(self, path, **body):
        status, answer = self.send(path, body)
        assert status == 200 and answer["success"], (path, status, answer)
        return answer

    def value(self, key, **query):
        return self.get("/get", key=key, **query)["value"]

    def refuses(self, status, words, path, body=None, **options):
        found, answer = self.send(path, body, **options)
        text = f"{answer.get('code')}: {answer.get('error')}"
        assert found == status and words in text, (path, status, words, found, answer)
        assert answer["outcome"] == "not_applied"

    def scan(self, prefix, limit):
        items, cursor = [], ""
        while cursor is not None:
            page = self.get("/prefix", prefix=prefix, limit=limit, cursor=cursor)
            assert page["count"] == len(page["items"]) <= limit
            items += [(item["key"], item["value"]) for item in page["items"]]
            cursor = page["next_cursor"]
        return items

    def await_ready(self):
        eventually(lambda: self.send("/health")[0] == 200)


def eventually(condition):
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.05)


def put(key, value):
    return {"op": "set", "key": key, "value": value}


def remove(key):
    return {"op": "delete", "key": key}


def binary(data):
    return {"base64": base64.b64encode(data).decode()}


def single_keys(api, other):
    assert api.get("/get", key="a b+é") == {"key": "a b+é", "value": None}
    api.post("/set", key="a b+é", value='"\\\n\0')
    assert other.value("a b+é") == '"\\\n\0'
    assert api.post("/delete", key="a b+é")["deleted"]
    assert not other.post("/delete", key="a b+é")["deleted"]
    for old, new in [(None, ""), ("", "2")]:
        answer = api.post("/getset", key="swap", value=new)
        assert answer == {"success": True, "key": "swap", "old_value": old, "new_value": new}
    key, value = b"bin\xff\0&=", bytes(range(256))
    api.post("/set", key=binary(key), value=binary(value))
    assert other.get("/get", key=key) == {"key": binary(key), "value": binary(value)}
    assert other.scan(b"bin\xff", 1) == [(binary(key), binary(value))]
    assert api.post("/getset", key=binary(key), value=binary(b"a"))["old_value"] == binary(value)
    assert other.value(key) == "a"


def batches_and_transactions(api, other):
    api.post("/batch_write", operations=[])
    api.post("/batch_write", operations=[put("{t}a", "5"), put("{t}b", "x"), remove("{t}b")])
    assert (other.value("{t}a"), other.value("{t}b")) == ("5", None)

    def holds(key, op, **value):
        condition = {"key": key, "op": op, **value}
        branches = {"if_then": [put("{t}r", "then")], "else_then": [put("{t}r", "else")]}
        answer = api.post("/txn", conditions=[condition], **branches)
        assert other.value("{t}r") == ("then" if answer["branch"] else "else")
        assert answer["prev_values"] == []
        return answer["branch"]

    assert holds("{t}a", "exists") and not holds("{t}b", "exists")
    assert holds("{t}b", "not_exists") and not holds("{t}a", "not_exists")
    for op, compare in [
        ("equal", operator.eq),
        ("not_equal", operator.ne),
        ("greater", operator.gt),
        ("less", operator.lt),
        ("greater_equal", operator.ge),
        ("less_equal", operator.le),
    ]:
        for value in ["10", "5", "6"]:
            assert holds("{t}a", op, value=value) == compare("5", value), (op, value)
        assert holds("{t}b", op, value="5") == (op == "not_equal"), op
    both = [{"key": "{t}a", "op": "exists"}, {"key": "{t}a", "op": "equal", "value": "5"}]
    branches = {"if_then": [put("{t}a", "6"), put("{t}c", "1")], "else_then": [remove("{t}a")]}
    for branch, previous in [(True, ["5", None]), (False, ["6"])]:
        answer = api.post("/txn", conditions=both, return_previous=True, **branches)
        assert (answer["branch"], answer["prev_values"]) == (branch, previous)
    assert api.post("/txn", conditions=[], if_then=[remove("{t}c")])["branch"]


def contention(apis):
    """Every transaction succeeds, and exactly one takes the lock or advances the pair."""

    def work(number):
        api, name = apis[number % len(apis)], str(number)
        free = [{"key": "lock", "op": "not_exists"}]
        won = api.post("/txn", conditions=free, if_then=[put("lock", name)])["branch"]
        for _ in range(4):
            while True:
                old = api.value("{c}a")
                same = [{"key": "{c}b", "op": "equal", "value": old}]
                pair = [put(key, str(int(old) + 1)) for key in ["{c}a", "{c}b"]]
                if api.post("/txn", conditions=same, if_then=pair)["branch"]:
                    break
        return [name] * won

    apis[0].post("/batch_write", operations=[put("{c}a", "0"), put("{c}b", "0")])
    with ThreadPoolExecutor(8) as pool:
        winners = [name for names in pool.map(work, range(8)) for name in names]
    assert winners == [apis[0].value("lock")]
    assert [value for _, value in apis[0].scan("{c}", 10)] == ["32", "32"]


def prefixes(api, other):
    wanted = sorted((f"user*:{n}", str(n)) for n in range(30))
    for key, value in [*wanted, ("user:1", "-"), ("user*;", "-")]:
        api.post("/set", key=key, value=value)
    assert other.scan("user*:", 7) == other.scan("user*:", 1000) == wanted
    assert other.get("/prefix", prefix="user*:")["count"] == 30
    assert other.scan("nothing", 5) == []
    assert ("user:1", "-") in other.scan("", 10)


def data(*urls):
    apis = [Api(url) for url in urls]
    for api in apis:
        api.await_ready()
    for check in [single_keys, batches_and_transactions, prefixes]:
        check(apis[0], apis[-1])
    contention(apis)
    members = apis[0].get("/members")["members"]
    assert len(members) == len(apis) and all(one["alive"] for one in members.values())
    assert {api.get("/health")["node_id"] for api in apis} == set(members)
    eventually(lambda: sum(api.get("/health")["is_leader"] for api in apis) == 1)
    metrics = apis[0].get("/metrics")
    assert metrics["current_leader"] in members and metrics["current_term"] >= 1
    assert set(metrics["membership"]["voters"]) == set(members)
    assert sum(group["last_applied"]["index"] for group in metrics["groups"]) > 50


def bad_input(url):
    """On a standalone node, where the key `hash` is a hash."""
    api, good = Api(url), {"key": "safe", "value": "changed"}
    api.post("/set", key="safe", value="kept")
    for body, words in [
        (b"", "must be an object"),
        (b'["safe", "changed"]', "must be an object"),
        (b'{"key": "safe", "value": "changed"', "EOF"),
        (b'{"key": "safe", "value": "changed"} x', "trailing"),
        (b'{"key": "safe", "value": "\xff"}', "invalid"),
        (b'{"key": ' + b"[" * 100_000, "a string or"),
        ({"key": "safe"}, "missing field `value`"),
        ({"key": "safe", "value": 1}, "a string or"),
        ({"key": "safe", "value": {"base64": "?"}}, "invalid base64"),
        (good | {"ttl": 5}, "unknown field `ttl`"),
    ]:
        api.refuses(400, words, "/set", body)
    first, no_value = put("safe", "changed"), {"op": "set", "key": "x"}
    api.refuses(400, "operations[1]", "/batch_write", {"operations": [first, no_value]})
    api.refuses(413, "key_bytes_max", "/batch_write", {"operations": [first, remove("k" * 70000)]})
    api.refuses(413, "16777216", "/batch_write", {"operations": [first] * 125_000})
    for status, words, conditions in [
        (400, "unknown variant", [{"key": "safe", "op": "like"}]),
        (400, "conditions[0]", [{"key": "safe", "op": "less"}]),
        (413, "1024", [{"key": "safe", "op": "exists"}] * 1025),
        (409, "wrong_type", [{"key": "hash", "op": "equal", "value": ""}]),
    ]:
        body = {"conditions": conditions, "if_then": [first], "else_then": [first]}
        api.refuses(status, words, "/txn", body)
    api.refuses(413, "at most", "/set", good | {"value": "v" * (40 << 20)})
    api.refuses(413, "at most", "/set", iter([b" " * (1 << 20)] * 40))
    api.refuses(413, "value_bytes_max", "/set", good | {"value": "v" * ((16 << 20) + 1)})
    for path, words in [
        ("/get", "`key` is missing"),
        ("/get?key", "lacks `=`"),
        ("/get?key=a&key=b", "twice"),
        ("/get?key=%zz", "hex digits"),
        ("/prefix", "`prefix` is missing"),
        ("/prefix?prefix=a&limit=x", "1 to 10000"),
        ("/prefix?prefix=a&limit=10001", "1 to 10000"),
        ("/prefix?prefix=a&cursor=kYg", "next_cursor"),
    ]:
        api.refuses(400, words, path)
    api.refuses(400, "namespce", "/set?namespce=1", good)
    api.refuses(404, "no namespace", "/set?namespace=nowhere", good)
    api.refuses(404, "no such path", "/nothing")
    api.refuses(405, "POST", "/set?key=safe&value=changed")
    api.refuses(409, "wrong_type", "/get?key=hash")
    api.refuses(409, "wrong_type", "/getset", good | {"key": "hash"})
    for path in ["/join", "/leave"]:
        api.refuses(409, "standalone", path, {"node_id": 4})
    assert api.scan("hash", 10) == []
    web_pages(api, good)
    api.post("/set?namespace=1", **good)
    assert (api.value("safe"), api.value("safe", namespace=1)) == ("kept", "changed")
    assert api.post("/txn", conditions=[], if_then=[remove("hash")], return_previous=True)[
        "prev_values"
    ] == [None]
    large = "v" * (5 << 20)
    for key in ["large1", "large2"]:
        api.post("/set", key=key, value=large)
    assert api.get("/prefix", prefix="large")["count"] == 1
    assert api.scan("large", 10) == [("large1", large), ("large2", large)]


def web_pages(api, good):
    """The headers that browsers send. All requests go to the node's own address."""
    for kind in ["text/plain", "application/x-www-form-urlencoded", "text/plain; application/json"]:
        api.refuses(415, "Content-Type", "/set", good, headers={"Content-Type": kind})
    for headers in [
        {"Origin": "https://page.example"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "cross-site"},
        {"Host": "page.example:80"},
        {"Host": "localhost.page.example"},
    ]:
        api.refuses(403, "forbidden", "/set", good, headers=headers)
        api.refuses(403, "forbidden", "/set", headers=headers, method="OPTIONS")
        for path in ["/get?key=safe", "/prefix?prefix=", "/members", "/health"]:
            api.refuses(403, "forbidden", path, headers=headers)
    typed = {"Host": "localhost:80", "Sec-Fetch-Site": "none"}
    assert api.send("/get?key=safe", headers=typed)[0] == 200


def users(url, ca):
    """`app` may use the keys `app:*` of database 1, and `reader` may only read."""
    context = ssl.create_default_context(cafile=ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    anonymous, wrong, admin, app, reader = (
        Api(url, login, context)
        for login in [None, "app:wrong", ":secret", "app:a:b", "reader:abc"]
    )
    anonymous.await_ready()
    write = {"key": "app:k", "value": "v"}
    for api in [anonymous, wrong]:
        api.refuses(401, "unauthenticated", "/set", write)
        for path in ["/get?key=a", "/prefix?prefix=", "/members", "/metrics"]:
            api.refuses(401, "unauthenticated", path)
    anonymous.refuses(401, "Basic", "/members", headers={"Authorization": "Bearer secret"})
    app.post("/set", **write)
    assert (admin.value("app:k"), admin.value("app:k", namespace=1)) == (None, "v")
    assert app.scan("app:", 10) == [("app:k", "v")]
    own, foreign = put("app:k", "changed"), put("hidden", "changed")
    exists = [{"key": "app:k", "op": "exists"}]
    for path, body in [
        ("/get?key=hidden", None),
        ("/prefix?prefix=", None),
        ("/set?namespace=default", write),
        ("/batch_write", {"operations": [own, foreign]}),
        ("/txn", {"conditions": exists, "if_then": [own], "else_then": [foreign]}),
        ("/txn", {"conditions": [{"key": "hidden", "op": "exists"}], "if_then": [own]}),
    ]:
        app.refuses(403, "no permissions", path, body)
    for path in ["/set", "/getset"]:
        reader.refuses(403, "no permissions", path, write)
    for api in [app, reader]:
        for path in ["/join", "/leave"]:
            api.refuses(403, "administrator", path, {"node_id": "standalone"})
    assert (app.value("app:k"), reader.value("app:k")) == ("v", None)
    assert admin.send("/members", headers={"Host": "db.example"})[0] == 200
    plain = http.client.HTTPConnection(url.removeprefix("https://"))
    plain.request("GET", "/health")
    response = plain.getresponse()
    assert response.status == 400 and "requires TLS" in json.load(response)["error"]


def certificate(url, path):
    """Waits until the port presents the certificate in this file."""
    address = urllib.parse.urlsplit(url)
    with open(path) as file:
        wanted = file.read().split("-----")[2].split()
    eventually(
        lambda: ssl.get_server_certificate((address.hostname, address.port))
        .split("-----")[2]
        .split()
        == wanted
    )


def partitions(url):
    """In a cluster of three nodes and four groups."""
    api = Api(url)
    spread = [put(f"spread{n}", "v") for n in range(20)]
    api.refuses(400, "not_atomic", "/batch_write", {"operations": spread})
    api.refuses(400, "hash tag", "/txn", {"conditions": [], "if_then": spread})
    assert api.scan("spread", 100) == []
    api.refuses(409, "add a node", "/leave", {"node_id": "east-n1"})
    api.refuses(404, "no node", "/leave", {"node_id": "typo"})
    api.refuses(404, "start it first", "/join", {"node_id": 9, "wait_ms": 0})


def join_and_leave(url, endpoint):
    """`east-n4` has just been started, at this RPC address."""
    api = Api(url)
    before = api.scan("", 1000)

    def member(name):
        found = api.get("/members")["members"][name]
        return found["state"], found["replicas"]

    api.refuses(409, endpoint, "/join", {"node_id": "east-n4", "endpoint": "127.0.0.1:1"})
    joined = api.post("/join", node_id="east-n4", endpoint=endpoint, wait_ms=100_000)
    assert (joined["state"], joined["replicas"]) == member("east-n4") == ("active", 3), joined
    status, answer = api.send("/leave", {"node_id": "east-n1", "wait_ms": 0})
    assert (status, answer["done"], answer["state"]) == (202, False, "draining"), answer
    assert api.post("/leave", node_id="east-n1", wait_ms=100_000)["state"] == "drained"
    assert (member("east-n1"), member("east-n4")) == (("drained", 0), ("active", 4))
    assert api.scan("", 1000) == before


def rejoin(url):
    """The drained `east-n1` gets replicas again."""
    assert Api(url).post("/join", node_id="east-n1", wait_ms=100_000)["replicas"] == 3


def removal(url):
    """`east-n1` has been drained and stopped."""
    api = Api(url)
    eventually(lambda: api.post("/leave", node_id="east-n1")["state"] == "removed")
    assert sorted(api.get("/members")["members"]) == ["east-n2", "east-n3", "east-n4"]
    assert api.value("swap") == "2"


def slow_clients(url):
    """A silent client, a trickling head and a trickling body all lose their connections."""
    api, address = Api(url), urllib.parse.urlsplit(url)

    def trickle(start, byte):
        with socket.create_connection((address.hostname, address.port), timeout=0.5) as client:
            client.sendall(start)
            for _ in range(60):
                try:
                    return client.recv(4096)
                except TimeoutError:
                    client.sendall(byte)
                except ConnectionError:
                    return b""
        raise AssertionError(f"{start} was not disconnected")

    body = b"POST /set HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: 999\r\n\r\n"
    with ThreadPoolExecutor(3) as pool:
        ends = pool.map(trickle, [b"", b"GET /get?key=", body], [b"", b"k", b" "])
        api.post("/set", key="meanwhile", value="v")
        assert [end[:12] for end in ends] == [b"", b"", b"HTTP/1.1 408"]


SCENARIOS = [
    data,
    bad_input,
    users,
    certificate,
    partitions,
    join_and_leave,
    rejoin,
    removal,
    slow_clients,
]

if __name__ == "__main__":
    {scenario.__name__: scenario for scenario in SCENARIOS}[sys.argv[1]](*sys.argv[2:])
    print("all ok")
