"""Rule 10: with authentication, only a process with a proof may join by itself.

Members send data only over connections that they open, to the URLs in the member list.
So a process gets the data only if it answers at such a URL, and it is enough to keep
other URLs out of that list. A name proves nothing, nor does the cluster's token.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from revstore_features.membership.automatic.messages import Report, roster_urls

_POD_URL = re.compile(
    r"(\w+://[a-z0-9-]+-)[0-9]+(\.[a-z0-9-]+\.[a-z0-9-]+\.svc(?:\.[a-z0-9.-]+)?:[0-9]+)"
)
"""``SCHEME://SET-ORDINAL.SERVICE.NAMESPACE.svc[.DOMAIN]:PORT``, around the ordinal."""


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

    Scaling one restarts no pod, so the rosters lack the new ones. The Service lists them
    instead: Kubernetes gives such a name only to a pod that the Service selects.
    """
    match = _POD_URL.fullmatch(url)
    return match.groups() if match else (url,)
