"""The load generator's reaction to RST_STREAM."""

import socket
from contextlib import closing, nullcontext

import pytest

from revstore_bench import connection


@pytest.mark.parametrize(("is_finished", "code"), [(True, 0), (True, 8), (False, 0)])
def test_only_no_error_after_a_response_is_ignored(is_finished, code):
    """grpc-go may send that if it answers before it has seen the request's end."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = connection.Connection(listener.getsockname()[1])
        with closing(client), listener.accept()[0] as server:
            stream = client.call("/a/b", b"")
            frames = [
                connection.frame(
                    connection.DATA, connection.END_STREAM, stream, bytes(5)
                )
            ] * is_finished
            frames.append(
                connection.frame(connection.RESET, 0, stream, code.to_bytes(4))
            )
            server.sendall(b"".join(frames))
            is_harmless = is_finished and not code
            with nullcontext() if is_harmless else pytest.raises(connection.LoadError):
                client.receive()
    assert client.finished == [stream] * is_finished
