"""Limits the URLs that may join through ``--auto-membership`` while auth is enabled.

A new member receives all data, so joining must not be a way around the passwords. Unless
peers need certificates, its URLs must be in some member's *roster*, that is, in its
``--initial-cluster``.

That is enough, because members send data only over connections that they open, to the
URLs in the member list. A process that claims a URL gets nothing unless it answers
there. A member name proves nothing, nor does the cluster's token.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from revstore_features.membership.automatic.messages import Report, roster_urls

_POD_URL = re.compile(
    r"(\w+://[a-z0-9-]+-)[0-9]+(\.[a-z0-9-]+\.[a-z0-9-]+\.svc(?:\.[a-z0-9.-]+)?:[0-9]+)"
)
"""A pod's URL: ``SCHEME://SET-ORDINAL.SERVICE.NAMESPACE.svc[.DOMAIN]:PORT``.

The two groups are the text before and after the ordinal.
"""


def unlisted_urls(urls: Collection[str], members: Iterable[Report]) -> list[str]:
    """Return the URLs that are in no member's roster."""
    listed = {
        _without_ordinal(url)
        for member in members
        for url in roster_urls(member.roster)
    }
    return [url for url in urls if _without_ordinal(url) not in listed]


def describe_refusal(urls: Collection[str]) -> str:
    """Return the reason against adding a member, with the ways out."""
    text = ",".join(urls)
    return (
        "authentication is enabled, peers need no certificate, and no member's "
        f"--initial-cluster lists {text}; restart one member with the longer list, or "
        f"as root, run 'revstore ctl member add NAME --learner --peer-urls={text}'"
    )


def _without_ordinal(url: str) -> tuple[str, ...]:
    """Return a key that is the same for all pods of one StatefulSet.

    Scaling up restarts no pod, so the running members' rosters lack the new ones. Such
    a name is still safe: Kubernetes gives it only to a pod that the Service selects.
    """
    match = _POD_URL.fullmatch(url)
    return match.groups() if match else (url,)
