"""An HTTP proxy in front of the test's S3 server, which counts, slows and fails requests."""

import ssl
from collections import Counter
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread

from tests.plugins.archive.support import s3_url

CHUNK_BYTES = 16_384


class Link(ThreadingHTTPServer):
    """``fault(kind, path)`` may return a status and a body to respond with instead."""

    daemon_threads = True

    def __init__(self, target_port):
        super().__init__(("127.0.0.1", 0), Handler)
        self.target_port, self.requests = target_port, Counter()
        self.fault = lambda kind, path: None
        self.chunk_delay_s, self.cut_after = 0, None
        self.closed = Event()

    def url(self, path):
        return s3_url(self.server_port, f"bucket/{path}")

    def count(self, kind, part=""):
        return sum(
            n for (k, p), n in list(self.requests.items()) if k == kind and part in p
        )

    def handle_error(self, *_):
        """A client may hang up."""


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, *_):
        pass

    def forward(self):
        link, body = self.server, b""
        while (left := int(self.headers.get("Content-Length", 0)) - len(body)) > 0:
            if not (chunk := self.rfile.read(min(left, CHUNK_BYTES))):
                return
            body += chunk
            link.closed.wait(link.chunk_delay_s)
        kind = "LIST" if "list-type" in self.path else self.command
        kind = "DELETE" if kind == "POST" else kind
        link.requests[kind, self.path] += 1
        headers = {}
        if response := link.fault(kind, self.path):
            status, body = response
        else:
            with closing(HTTPConnection("127.0.0.1", link.target_port)) as target:
                target.request(self.command, self.path, body, dict(self.headers))
                response = target.getresponse()
                status, body = response.status, response.read()
            wanted = ("ETag", "Last-Modified", "Content-Range")
            headers = {n: response.headers[n] for n in wanted if n in response.headers}
        self.send_response(status)
        for name, value in {**headers, "Content-Length": len(body)}.items():
            self.send_header(name, value)
        self.end_headers()
        sent = body[: link.cut_after] if kind == "GET" else body
        self.close_connection = len(sent) < len(body)
        for start in range(0, len(sent), CHUNK_BYTES):
            self.wfile.write(sent[start : start + CHUNK_BYTES])
            link.closed.wait(link.chunk_delay_s)

    do_GET = do_PUT = do_POST = do_DELETE = forward  # noqa: N815 - the base class's names


@contextmanager
def running_link(target_port, identity=None):
    with Link(target_port) as link:
        if identity is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*identity.pair)
            link.socket = context.wrap_socket(link.socket, server_side=True)
        Thread(target=link.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield link
        finally:
            link.closed.set()
            link.shutdown()
