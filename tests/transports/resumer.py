"""A TLS client that resumes its sessions."""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import suppress
from urllib.parse import urlsplit

import h2.connection
import h2.events

from tests.transports.support import ECHO, TIMEOUT_S

LOCAL = "127.0.0.1"


class Resumer:
    """A client that offers the session of its last admitted connection."""

    def __init__(self, identity, version):
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname, self.context.verify_mode = False, ssl.CERT_NONE
        self.context.maximum_version = version
        self.context.set_alpn_protocols(["h2"])
        self.context.load_cert_chain(*identity.pair)
        self.session, self.resumed, self.sockets = None, False, []

    async def is_admitted(self, url):
        return await asyncio.to_thread(self._call, urlsplit(url).port)

    def _call(self, port):
        client = h2.connection.H2Connection()
        client.initiate_connection()
        head = {":method": "POST", ":scheme": "https", ":authority": "x", ":path": ECHO}
        head |= {"content-type": "application/grpc", "te": "trailers"}
        client.send_headers(1, list(head.items()))
        client.send_data(1, bytes(5), end_stream=True)
        with suppress(ConnectionError, ssl.SSLError):
            plain = socket.create_connection((LOCAL, port), TIMEOUT_S)
            # It stays open, because OpenSSL forgets the session of a cut connection.
            link = self.context.wrap_socket(plain, session=self.session)
            self.sockets.append(link)
            link.sendall(client.data_to_send())
            while data := link.recv(65536):
                for event in client.receive_data(data):
                    if isinstance(event, h2.events.DataReceived):
                        self.session, self.resumed = link.session, link.session_reused
                        return True
                    if isinstance(event, h2.events.StreamEnded):
                        return False
        return False

    def close(self):
        for link in self.sockets:
            link.close()
