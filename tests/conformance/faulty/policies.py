"""Policies that each break one clause."""

from threading import Event

from revstore.hookspecs import PolicyPlugin
from revstore.interfaces.policy import Policy, Refusal
from revstore_conformance.policy import verdicts


class NoEmptyValues(Policy):
    """It is correct."""

    prefixes = (b"p/",)

    def check(self, write, store):
        if not all(put.value for put in write.puts):
            raise Refusal("a value is empty")


class DecodesKeys(NoEmptyValues):
    def check(self, write, store):
        for put in write.puts:
            put.key.decode()


class NeedsAPut(NoEmptyValues):
    def check(self, write, store):
        store.get(write.puts[0].key)


class ReturnsItsReason(NoEmptyValues):
    def check(self, write, store):
        return "no deletions" if write.deletes else None


class ReadsUndeclaredSize(NoEmptyValues):
    def check(self, write, store):
        store.size_after(b"p/")


class GivesNoReason(NoEmptyValues):
    def check(self, write, store):
        raise Refusal


class SlowWhenWide(NoEmptyValues):
    def check(self, write, store):
        if len(write.puts) > 100:
            Event().wait(2 * verdicts.TIMEOUT_S)


class CountsWrites(NoEmptyValues):
    count = 0

    def check(self, write, store):
        self.count += 1
        if self.count > 10:
            raise Refusal("too many")


class StopsAtAGoodPut(NoEmptyValues):
    def check(self, write, store):
        for put in write.puts:
            if put.value:
                return
            raise Refusal("a value is empty")


class LonePrefix(NoEmptyValues):
    prefixes = b"p/"


class FailsToClose(NoEmptyValues):
    def close(self):
        self.connection.close()


def revstore_register_policy(register):
    for cls in (NoEmptyValues, *NoEmptyValues.__subclasses__()):
        register(
            PolicyPlugin(name=cls.__name__, summary="", factory=lambda _, c=cls: c())
        )
