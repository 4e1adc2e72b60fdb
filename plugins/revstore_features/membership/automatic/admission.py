"""Limits the URLs that may join through ``--auto-membership`` while auth is enabled.

A new member receives all data, so joining must not be a way around the passwords. Unless
peers need certificates, each of the new member's URLs must be in the *roster* (the
``--initial-cluster``) of a current member.

Any process can claim a listed URL, but gains no data by that. Members send data only
over connections that they open, to the URLs in the member list. So the data goes to the
process that really listens there. A member name or ``--initial-cluster-token`` has no
such protection, so neither is enough to join.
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

    Scaling up restarts no pod, so the running members' rosters lack the new pods. A URL
    that differs from a listed one only in its ordinal is therefore accepted. That is
    safe: Kubernetes gives its host name only to a pod that the same Service selects.
    """
    match = _POD_URL.fullmatch(url)
    return match.groups() if match else (url,)
