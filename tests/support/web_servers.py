"""Starts web servers, and calls an application that accepts only POST."""

import os
import shutil
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection

import pytest


def make_command(program, *arguments):
    if program != "uwsgi":
        return [sys.executable, "-m", program, *arguments]
    # Debian names a link after each Python plugin, and pip installs beside Python.
    uwsgi = shutil.which(f"uwsgi_python3{sys.version_info.minor}") or shutil.which(
        "uwsgi", path=os.path.dirname(sys.executable)
    )
    if uwsgi is None:
        pytest.skip("needs uWSGI for this Python (Debian: uwsgi-plugin-python3)")
    return [uwsgi, "--virtualenv", sys.prefix, *arguments]


def request(port, method):
    with closing(HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request(method, "/visits")
        response = connection.getresponse()
        return response.status, response.read()


def is_serving(port):
    with suppress(ConnectionRefusedError):
        return request(port, "GET")[0] == 405
    return False
