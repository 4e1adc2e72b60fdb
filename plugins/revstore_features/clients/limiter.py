"""Follows the limits in a member's roles, and keeps an account for each name.

Until there is a limit, the code that enforces one is not even loaded.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING

from revstore.common import logs
from revstore.interfaces.transport import Method
from revstore_features.clients.registry import ClientRegistry
from revstore_features.clients.roles import (
    REQUESTS,
    STREAMS,
    WATCHERS,
    LimitsByName,
    effective_limits,
)
from revstore_member.replica.components import Component
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.request_text import show_name

if TYPE_CHECKING:
    from revstore_features.clients.account import Account
    from revstore_features.clients.enforcer import Enforcer

LOG = logs.get(__name__)


class Limiter(Component):
    """Intercepts calls if and only if some name has a limit."""

    def __init__(self, replica: Replica, registry: ClientRegistry) -> None:
        self._replica = replica
        self._registry = registry
        self.accounts: dict[str, Account] = {}
        self.refused = {REQUESTS: 0, WATCHERS: 0, STREAMS: 0}
        self._limits: LimitsByName = {}
        self._auth_revision = 0
        self._was_auth_enabled = False
        self.refresh()

    def intercept(self, method: Method) -> Method:
        return self._enforcer.intercept(method) if self.accounts else method

    def tick(self, now: float) -> None:
        self.refresh()

    def accounts_of(self, user: str, certificate: str) -> Sequence[Account]:
        names = (user,) if certificate in ("", user) else (user, certificate)
        return [self.accounts[name] for name in names if name in self.accounts]

    def refresh(self) -> None:
        """Take over any change of the limits."""
        auth = self._replica.auth
        is_toggled = auth.enabled != self._was_auth_enabled
        if auth.revision == self._auth_revision and not is_toggled:
            return
        self._auth_revision = auth.revision
        self._was_auth_enabled = auth.enabled
        limits = effective_limits(auth.state.roles)
        has_new_name = not limits.keys() <= self._limits.keys()
        if limits != self._limits:
            self._set_limits(limits)
        if limits:
            self._enforcer.forget_tokens()
        if has_new_name or (limits and is_toggled):
            for watch in list(self._registry.watches):
                self._enforcer.enroll(watch, watch.stream)
            for renewals in self._registry.renewals():
                self._enforcer.enroll(renewals, renewals.stream)

    @cached_property
    def _enforcer(self) -> Enforcer:
        from revstore_features.clients.enforcer import Enforcer

        return Enforcer(self._replica, self._registry, self)

    def _set_limits(self, limits: LimitsByName) -> None:
        from revstore_features.clients.account import Account
        from revstore_features.clients.refusals import Refusals

        replica = self._replica
        for name in self._limits.keys() - limits.keys():
            del self.accounts[name]
            LOG.info("lifted a client's limits", name=show_name(name))
        for name, amounts in limits.items():
            if name not in self.accounts:
                refusals = Refusals(replica.shell, self._registry)
                self.accounts[name] = Account(refusals, replica.clock.now())
            if amounts != self._limits.get(name):
                self.accounts[name].set_limits(amounts)
                LOG.info("limiting a client", name=show_name(name), **amounts)
        self._limits = limits
        replica.events.interceptors_changed.notify()
