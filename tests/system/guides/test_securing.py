"""The guide to securing a cluster works as typed."""

import pytest

from tests.support.manual import follow, opening, page

PAGE = "securing.md"
CHECKS = """
```console
$ kill $!; wait $!
$ start c 32379 32380
$ export ETCDCTL_ENDPOINTS=https://127.0.0.1:32379
$ revstore ctl put /app/mode off --user root:change-me-too
OK
$ openssl x509 -in a-client.crt -noout -serial -enddate
```
"""
"""A member joins under the peers' new CA, and root has its new password."""

pytestmark = pytest.mark.slow


def test_opening(tmp_path):
    """Three members use TLS, and serve only a client that logs in."""
    outputs = follow(opening(PAGE), tmp_path)
    assert "user name is empty" in outputs[-3]


@pytest.mark.long
def test_whole_guide(tmp_path):
    """Users log in with a password or a certificate, and certificates are replaced."""
    *outputs, renewed = follow(page(PAGE) + CHECKS, tmp_path)
    assert any("value=b'on'" in output for output in outputs)
    assert renewed in outputs
