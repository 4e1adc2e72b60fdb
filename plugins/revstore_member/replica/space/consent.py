"""Finds out whether all members allow history to be discarded for lack of room."""

from __future__ import annotations

from revstore_member.replica.settings import MemberSettings
from revstore_member.state.apply.cluster import ClusterState


class Consent:
    """Reads the settings that the members have published (``announcement``)."""

    def __init__(
        self, settings: MemberSettings, member_id: int, cluster: ClusterState
    ) -> None:
        self.is_given = settings.when_full == "compact"
        """This member's own setting."""
        self._member_id = member_id
        self._cluster = cluster

    def find_objectors(self) -> list[str]:
        """Return the names of the other members that refuse writes instead.

        That includes etcd and releases without the setting. Raises: StorageError.
        """
        return [
            member.member_attributes.name
            for member in self._cluster.members()
            if self._member_id != member.ID
            # A member that has never started has no history to keep.
            and member.member_attributes.client_urls
            and not member.member_attributes.compacts_when_full
        ]

    def is_unanimous(self) -> bool:
        return self.is_given and not self.find_objectors()
