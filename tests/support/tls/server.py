"""A server that clients reach by name, over TLS."""

from contextlib import contextmanager

from tests.support.server import start_server
from tests.support.tls.authority import Authority


@contextmanager
def serve_tls(folder):
    """Yield its URL and its CA's file."""
    authority = Authority(folder)
    authority.sign("server", "server", "DNS:localhost")
    with start_server(
        "memory",
        folder / "data",
        listen_client_urls="https://127.0.0.1:0",
        advertise_client_urls="https://127.0.0.1:0",
        cert_file=authority.path("server.crt"),
        key_file=authority.path("server.key"),
        bcrypt_cost=4,
    ) as server:
        yield server.url.replace("127.0.0.1", "localhost"), authority.path("ca.crt")
