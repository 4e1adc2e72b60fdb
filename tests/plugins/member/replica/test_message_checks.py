"""A component decides which messages from peers reach consensus."""

from unittest import mock

import pytest

from revstore.interfaces.consensus import Message, MessageType
from revstore_member.replica.components import Component


class RefusesInMethod(Component):
    def admits(self, message):
        return False


class RefusesInAttribute(Component):
    def __init__(self):
        self.admits = lambda message: False


@pytest.mark.parametrize("kind", [Component, RefusesInMethod, RefusesInAttribute])
def test_a_refused_message_is_dropped(shell, kind):
    """A component may bind ``admits`` in either way, like its other methods."""
    replica = shell.serve()
    replica.attach(kind())
    with mock.patch.object(type(replica.consensus), "step") as step:
        replica.receive([Message(MessageType.HEARTBEAT)])
    assert step.called == (kind is Component)


def test_a_later_component_sees_a_message_first(shell):
    """So a feature can hold a message back before the built-in checks act on it."""
    replica = shell.serve()
    earlier = RefusesInAttribute()
    earlier.admits = mock.Mock()
    replica.attach(earlier)
    replica.attach(RefusesInMethod())
    replica.receive([Message(MessageType.HEARTBEAT)])
    assert not earlier.admits.called
