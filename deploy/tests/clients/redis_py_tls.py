"""redis-py over TLS 1.2 and 1.3 with a client certificate, as the ACL user `app`, on both ports.

Usage: redis_py_tls.py PLAIN_PORT CERTIFICATE_DIRECTORY
"""

import ssl
import sys

import redis

port, certs = int(sys.argv[1]), sys.argv[2]
options = {
    "username": "app",
    "password": "abc",
    "ssl": True,
    "ssl_ca_certs": f"{certs}/ca.pem",
    "ssl_certfile": f"{certs}/client-app.pem",
    "ssl_keyfile": f"{certs}/client-app.key",
    "socket_timeout": 60,
}


def check(client):
    # Larger than the socket's buffers, so that the node has to wait in the middle of a reply.
    value = bytes(range(256)) * 16384
    assert client.set("app:large", value)
    assert client.get("app:large") == value
    try:
        client.get("other")
    except redis.exceptions.NoPermissionError:
        return
    raise AssertionError("a key outside the user's patterns was read")


class Tls12Connection(redis.SSLConnection):
    """redis-py has no option for the highest version."""

    def _wrap_socket_with_ssl(self, sock):
        context = ssl.create_default_context(cafile=self.ca_certs)
        context.load_cert_chain(self.certfile, self.keyfile)
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        return context.wrap_socket(sock, server_hostname=self.host)


for protocol, version in [(2, "TLSv1.2"), (3, "TLSv1.3")]:
    client = redis.Redis("localhost", port, protocol=protocol, **options)
    if version == "TLSv1.2":
        client.connection_pool.connection_class = Tls12Connection
    check(client)
    assert client.acl_whoami() in ("app", b"app")
    assert client.connection_pool.get_connection()._sock.version() == version

check(redis.RedisCluster("localhost", port + 1, **options))
print("all ok")
