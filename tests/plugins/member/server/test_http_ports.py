"""The server gives its ports for plain HTTP to a transport that declares ``http_ports``."""

from types import SimpleNamespace

import pytest

from revstore.interfaces.transport import TransportCapabilities
from revstore_member.server.client_sockets import http_transport

HTTP = "http://127.0.0.1:2381"
SOCKET = "unix:///run/metrics"


@pytest.mark.parametrize(
    ("http_ports", "urls", "expected"),
    [
        (True, [HTTP], "own"),
        (True, [HTTP, SOCKET], "grpc"),
        (False, [HTTP], "grpc"),
    ],
)
def test_choice_of_transport(http_ports, urls, expected):
    """Any other could ignore ``checks_address``, or fail on a scheme that it lacks."""
    capabilities = TransportCapabilities(
        clients=True, http=True, channel_schemes=("http",), http_ports=http_ports
    )
    plugin = SimpleNamespace(name="own", capabilities=capabilities)
    assert http_transport(plugin, urls) == expected
