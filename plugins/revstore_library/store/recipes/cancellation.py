"""The end of a candidacy, which any thread, task or signal handler can request."""

from __future__ import annotations

from revstore.errors import RevstoreError


class CampaignCanceledError(RevstoreError):
    """The program has called the election's ``cancel``."""


class Cancellation:
    """A flag that waiters poll, so that setting it takes no lock and no event loop.

    It stays set, or a campaign that was just about to begin would miss it.
    """

    def __init__(self) -> None:
        self.is_set = False

    def set(self) -> None:
        self.is_set = True

    def check(self) -> None:
        """Raises: CampaignCanceledError."""
        if self.is_set:
            raise CampaignCanceledError(
                "this candidate has withdrawn; create another Election to campaign again"
            )
