"""Opens the member of an embedded store, on the store's thread."""

from __future__ import annotations

from collections.abc import Callable
from random import SystemRandom

from revstore.common import native
from revstore.errors import LockedError
from revstore.plugin.manager import PluginManager
from revstore_member.replica.damage.repair_files import RepairFiles, check_in_place
from revstore_member.replica.mode import Mode
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.startup.force_record import ForceRecord
from revstore_member.replica.startup.layout import OUTVOTED
from revstore_member.replica.startup.member import OpenMember, open_member
from revstore_member.replica.startup.start import Start

LOCK_POLL_S = 0.05
"""How often to retry when another process has the directory locked."""


class MemberStart:
    """One start. Call ``open``, and then ``attach``."""

    def __init__(self, settings: MemberSettings, plugins: PluginManager | None) -> None:
        """Raises an error if the directory or its archive forbids a start."""
        check_in_place(settings.data_dir)
        self._settings = settings
        self._force_record: ForceRecord | None = None
        if settings.listener_flags:
            from revstore_member.backup.own_history import check_embedded_start

            check_embedded_start(settings)
            # Only an archive tells a new flag from a leftover one: there are no peers.
            self._force_record = ForceRecord.of(settings)
        self._is_forced = self._force_record is not None and self._force_record.is_new
        self._plugins = plugins or PluginManager()

    def open(
        self,
        shell: Shell,
        mode: Mode,
        *,
        may_wait: Callable[[], bool],
        is_canceled: Callable[[], bool],
        on_batch: Callable[[], None],
    ) -> OpenMember:
        """Convert the directory if necessary, and open the member.

        ``is_canceled`` stops a conversion to another backend. ``on_batch`` is called
        while the rows are converted to the current format.

        Raises:
            LockedError: the directory is in use, and ``may_wait`` has returned False.
        """
        while True:
            try:
                self._convert_backend(is_canceled)
                start = Start(
                    random=SystemRandom(),
                    unix_time=native.time(),
                    on_batch=on_batch,
                    is_force_chosen=self._is_forced,
                )
                return open_member(
                    self._settings,
                    self._plugins,
                    shell,
                    start,
                    threaded=True,
                    mode=mode,
                )
            except LockedError:
                if not may_wait():
                    raise
                native.sleep(LOCK_POLL_S)

    def attach(
        self, replica: Replica, post: Callable[[Callable[[], None]], None]
    ) -> None:
        """Add the parts that only some stores need. After an error, close the member.

        With ``post``, other threads have a function run on the store's.
        """
        _resume_quarantine(replica)
        if self._force_record is not None:  # Most programs never need these modules.
            from revstore_member.backup.feed import start_listeners

            start_listeners(replica, is_forced=self._is_forced, post=post)
            self._force_record.save()
        if native.is_green():
            native.check_no_green_threads()

    def _convert_backend(self, is_canceled: Callable[[], bool]) -> None:
        if self._settings.convert_backend:
            from revstore_member.replica.startup.conversion import convert_backend

            convert_backend(self._settings, self._plugins, is_canceled)


def _resume_quarantine(replica: Replica) -> None:
    """Attach the checks of integrity if the directory is an outvoted member's."""
    settings = replica.settings
    if RepairFiles.of(settings).read_note(OUTVOTED) is not None:
        from revstore_member.server.features import Features
        from revstore_member.server.hookspecs import Opening, Setup

        Features(["integrity"]).attach(replica, Setup(settings), Opening(settings))
