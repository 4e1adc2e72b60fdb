"""A loopback mock of S3, Google Cloud Storage and Azure, with the rules that MinIO lacks.

It refuses every deletion, which the archive tolerates.
"""

import json
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import parse_qsl, unquote, urlsplit

KEYS = {
    "s3": "&access_key_id=made-up&secret_access_key=made-up&region=us-east-1",
    "gs": "&bearer_token=made-up",
    "az": "&account_name=madeup&account_key=bWFkZS11cA==",
}
DATE = "Thu, 01 Jan 2026 00:00:00 GMT"


def error(status, code):
    return status, f"<Error><Code>{code}</Code></Error>".encode()


class Cloud(ThreadingHTTPServer):
    """``fault(request)`` may return a status and a body to respond with instead."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.objects, self.tokens, self.authorizations = {}, [], set()
        self.token_life_s = 3600
        self.fault = lambda request: None

    def url(self, scheme, path="prod", keys=None):
        keys = KEYS[scheme] if keys is None else keys
        return f"{scheme}://bucket/{path}?endpoint={self.endpoint}{keys}"

    def handle_error(self, *_):
        """A client may hang up."""


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, *_):
        pass

    def serve(self):
        url = urlsplit(self.path)
        self.key = unquote(url.path).partition("/bucket/")[2]
        self.query = dict(parse_qsl(url.query))
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.is_creation = (
            self.headers.get("If-None-Match") == "*"
            or self.headers.get("x-goog-if-generation-match") == "0"
        )
        status, body = self.server.fault(self) or self.respond()
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", DATE)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = serve  # noqa: N815 - the base class's names

    def respond(self):
        if self.path.startswith("/tokens/"):
            return 200, self.issue_token()
        objects, is_azure = self.server.objects, "x-ms-version" in self.headers
        self.server.authorizations.add(self.headers["Authorization"])
        if self.command == "PUT":
            if self.is_creation and self.key in objects:
                return error(409, "BlobAlreadyExists") if is_azure else (412, b"")
            objects[self.key] = self.body
            return 200, b""
        if self.command != "GET":
            return error(403, "AccessDenied")
        if self.key:
            return (200, objects[self.key]) if self.key in objects else (404, b"")
        listing = azure_listing if is_azure else s3_listing
        return 200, listing(*self.children()).encode()

    def issue_token(self):
        """Respond as Google's OAuth, token exchange and impersonation services do."""
        token = f"{self.path.split('/')[2]}-{len(self.server.tokens)}"
        self.server.tokens.append(token)
        fields = {"access_token": token, "expires_in": self.server.token_life_s}
        fields |= {"accessToken": token, "expireTime": "2099-01-01T00:00:00Z"}
        return json.dumps(fields).encode()

    def children(self):
        prefix, sizes, folders = self.query.get("prefix", ""), {}, set()
        after, first = (
            self.query.get("start-after", ""),
            self.query.get("startFrom", ""),
        )
        for key, data in sorted(self.server.objects.copy().items()):
            if key.startswith(prefix) and key > after and key >= first:
                folder, slash, _ = key.removeprefix(prefix).partition("/")
                if slash and "delimiter" in self.query:
                    folders.add(f"{prefix}{folder}/")
                else:
                    sizes[key] = len(data)
        return sizes, sorted(folders)


def s3_listing(sizes, folders):
    rows = [
        f"<Contents><Key>{key}</Key><Size>{size}</Size>"
        "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        for key, size in sizes.items()
    ]
    rows += [f"<CommonPrefixes><Prefix>{f}</Prefix></CommonPrefixes>" for f in folders]
    return f"<ListBucketResult>{''.join(rows)}</ListBucketResult>"


def azure_listing(sizes, folders):
    rows = [
        f"<Blob><Name>{key}</Name><Properties><Last-Modified>{DATE}</Last-Modified>"
        f"<Content-Length>{size}</Content-Length><Content-Type>none</Content-Type>"
        "</Properties></Blob>"
        for key, size in sizes.items()
    ]
    rows += [f"<BlobPrefix><Name>{folder}</Name></BlobPrefix>" for folder in folders]
    return f"<EnumerationResults><Blobs>{''.join(rows)}</Blobs></EnumerationResults>"


@contextmanager
def running_cloud():
    with Cloud() as cloud:
        Thread(target=cloud.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield cloud
        finally:
            cloud.shutdown()
