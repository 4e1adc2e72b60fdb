"""The calls of a process that does not own its shared store."""

from unittest.mock import Mock

from revstore.errors import ClosedError
from revstore.interfaces.channel import NotSent
from revstore_library.client.shared_files import SharedFiles
from revstore_library.embedded.sharing.attachment import Attachment
from revstore_library.embedded.sharing.methods import REVISIONS


def test_a_call_that_is_dialing_notices_the_close(tmp_path):
    """It must go to the shell, which knows why, instead of dialing until its timeout."""

    def close_meanwhile(*_):
        assert transport.dial_blocking.call_count == 1
        attachment.close(ClosedError)
        raise NotSent("nobody listens")

    transport = Mock(dial_blocking=Mock(side_effect=close_meanwhile))
    attachment = Attachment(SharedFiles(tmp_path), transport, timeout_s=None)
    assert attachment.maybe_call_here(REVISIONS) is None
