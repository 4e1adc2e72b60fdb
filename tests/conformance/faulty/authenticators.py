"""A correct authenticator, and subclasses that each break one clause.

The service is a socket that only accepts connections; the accounts are in the plugin.
"""

import fnmatch
import logging
import socket
import threading
from contextlib import suppress
from itertools import count

import msgspec

from revstore.errors import ConfigError, Unavailable
from revstore.hookspecs import AuthenticatorPlugin
from revstore.interfaces.authenticator import Authenticator, Identity

ACCOUNTS = {"alice": "her-password"}


class Options(msgspec.Struct, frozen=True):
    port: int = 0


class Correct(Authenticator):
    timeout_s = 30.0

    def __init__(self, options):
        self.port = options.port

    def authenticate(self, name, password):
        try:
            self.connect()
        except OSError as error:
            return self.on_outage(error, password)
        return self.identify(name, password) if self.matches(name, password) else None

    def connect(self):
        socket.create_connection(("127.0.0.1", self.port), self.timeout_s).close()

    def on_outage(self, error, password):
        raise Unavailable(str(error))

    def matches(self, name, password):
        return ACCOUNTS.get(name) == password

    def identify(self, name, password):
        return Identity(user="staff", name=name)


class WithoutService(Correct):
    def connect(self):
        pass


class NeedsAnOption(Correct):
    def __init__(self, options):
        raise ConfigError("it needs a url")


class ReturnsTheUser(Correct):
    def identify(self, name, password):
        return name


class ReturnsBytes(Correct):
    def identify(self, name, password):
        return Identity(user=name.encode(), name=name)


class NumbersItsLogins(Correct):
    numbers = count()

    def identify(self, name, password):
        return Identity(user="staff", name=f"session {next(self.numbers)}")


class CachesByName(Correct):
    known = frozenset()

    def matches(self, name, password):
        if super().matches(name, password):
            self.known |= {name}
        return name in self.known


class ComparesAPrefix(Correct):
    def matches(self, name, password):
        return name in ACCOUNTS and ACCOUNTS[name][:8] == password[:8]


class IgnoresTheName(Correct):
    def matches(self, name, password):
        return password in ACCOUNTS.values()


class NameIsAPattern(Correct):
    def matches(self, name, password):
        return any(ACCOUNTS[n] == password for n in fnmatch.filter(ACCOUNTS, name))


class PasswordIsAPattern(Correct):
    def matches(self, name, password):
        return name in ACCOUNTS and fnmatch.fnmatchcase(ACCOUNTS[name], password)


class NeedsAscii(Correct):
    def matches(self, name, password):
        return super().matches(name, password.encode("ascii").decode())


class SharesItsAnswer(Correct):
    """Concurrent calls overlap for certain, because each waits for all others."""

    barrier = threading.Barrier(8)
    has_run = False

    def matches(self, name, password):
        self.answer = super().matches(name, password)
        if self.has_run:
            with suppress(threading.BrokenBarrierError):
                self.barrier.wait(10)
        self.has_run = True
        return self.answer


class ConnectsAtOnce(Correct):
    def __init__(self, options):
        super().__init__(options)
        self.connect()


class CallsAnOutageAWrongPassword(Correct):
    def on_outage(self, error, password):
        return None


class LetsEveryoneInDuringAnOutage(Correct):
    def on_outage(self, error, password):
        return Identity(user="staff", name="anyone")


class RaisesItsDriversError(Correct):
    def on_outage(self, error, password):
        raise error


class WaitsForever(Correct):
    timeout_s = None


class QuotesThePassword(Correct):
    def on_outage(self, error, password):
        raise Unavailable(f"cannot check {password!r}")


class LogsThePassword(Correct):
    def matches(self, name, password):
        logging.getLogger(__name__).debug("checking %s", password)
        return super().matches(name, password)


class NamesThePassword(Correct):
    def identify(self, name, password):
        return Identity(user="staff", name=f"{name}:{password}")


def revstore_register_authenticator(register):
    for cls in (Correct, *Correct.__subclasses__()):
        register(
            AuthenticatorPlugin(
                name=cls.__name__, summary="", options=Options, factory=cls
            )
        )
