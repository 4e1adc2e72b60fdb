"""Host name lookups, in which one name never waits for another.

Invariants:

1. A name has at most one lookup in progress, on its own thread, and all callers share
   it. An unresponsive name server thus costs one thread per name.
2. The answer to a slow lookup is kept briefly. Its callers may have timed out, and
   their next attempt would otherwise time out in the same way.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from dataclasses import dataclass, field
from ipaddress import ip_address
from math import inf

from revstore.common import native
from revstore.common.detached import run_detached
from revstore.common.fork import on_fork
from revstore.common.native import monotonic

LOOKUP_TIMEOUT_S = 10.0
"""The limit for callers that have no timeout of their own."""
SLOW_LOOKUP_S = 0.5
SLOW_ANSWER_KEPT_S = 10.0

Answer = Future[tuple[str, ...]]
"""Never empty; a failed lookup raises OSError."""
_Query = Callable[[str], tuple[str, ...]]


@dataclass(slots=True)
class _Lookup:
    answer: Answer = field(init=False)
    expires: float = inf


_lookups: dict[tuple[_Query, str], _Lookup] = {}

on_fork(_lookups.clear)  # A child has no lookup threads.


def normalize_ip(text: str) -> str:
    """Return the usual spelling of an IP address, or "" if the text is not one."""
    try:
        address = ip_address(text.strip().strip("[]"))
    except ValueError:
        return ""
    # A socket that accepts both families reports IPv4 callers as ::ffff:a.b.c.d.
    return str(getattr(address, "ipv4_mapped", None) or address)


def lookup(host: str) -> Answer:
    """Start looking up a host's IP addresses."""
    if address := normalize_ip(host):
        answer: Answer = Future()
        answer.set_result((address,))
        return answer
    return _start(_addresses, host)


def reverse_lookup(address: str) -> Answer:
    """Start looking up the names of an IP address."""
    return _start(_names, address)


def resolve_all(hosts: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Look up hosts concurrently and wait. A host that fails has no addresses."""
    answers = {host: lookup(host) for host in hosts}
    done = wait(answers.values(), LOOKUP_TIMEOUT_S).done
    return {
        host: answer.result() if answer in done and not answer.exception() else ()
        for host, answer in answers.items()
    }


def _start(query: _Query, subject: str) -> Answer:
    started = monotonic()
    # Threads that race here may each start a lookup, which is harmless.
    for key, old in _lookups.copy().items():
        if old.expires <= started:
            _lookups.pop(key, None)
    if shared := _lookups.get((query, subject)):
        return shared.answer
    entry = _Lookup()

    def run() -> tuple[str, ...]:
        expires = -inf
        try:
            result = query(subject)
            if monotonic() - started > SLOW_LOOKUP_S:
                expires = monotonic() + SLOW_ANSWER_KEPT_S
            return result
        except (OSError, UnicodeError) as error:
            raise OSError(f"cannot resolve {subject!r}: {error}") from error
        finally:
            entry.expires = expires

    entry.answer = run_detached(run, "resolver")
    if not entry.answer.done():
        _lookups[query, subject] = entry
    return entry.answer


def _addresses(host: str) -> tuple[str, ...]:
    infos = native.original("socket", "getaddrinfo")(
        host, None, type=socket.SOCK_STREAM
    )
    return tuple(dict.fromkeys(str(info[4][0]) for info in infos))


def _names(address: str) -> tuple[str, ...]:
    name, aliases, _ = socket.gethostbyaddr(address)
    return name, *aliases
