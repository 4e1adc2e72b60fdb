"""The owner process of ``shared="process"``: a shared store with no application.

It stays while a client of the installation that started it is alive. After an upgrade
it therefore ends with the last old client, and the new ones start their own.
"""

from __future__ import annotations

import os
import pickle
import resource
import signal
import sys
from contextlib import suppress
from typing import NoReturn

from revstore.common import logs, native, open_file_limit
from revstore.common.log_rotation import Rotation
from revstore.common.platform import wait_for_shared_lock
from revstore.errors import ClosedError, ConfigError, RevstoreError, StorageError
from revstore_library.client.shared_files import SharedFiles
from revstore_library.embedded.promises import ThreadPromise
from revstore_library.embedded.sharing.beacon import Beacon
from revstore_library.embedded.sharing.client_files import live_clients
from revstore_library.embedded.sharing.launch import (
    ERROR_MARK,
    PROGRESS_MARK,
    PROGRESS_S,
)
from revstore_library.embedded.sharing.shell import SharedShell
from revstore_library.store.arguments import deadline_after
from revstore_member.replica.settings import MemberSettings

LOG = logs.get(__name__)

ROTATION = Rotation(maxsize=1, maxbackups=1)
RETRY_S = 1.0
CLOSING_PROGRESS_S = 1.0
WORK_MIN = 64
"""This many page faults and disk blocks count as progress. Waiting causes next to none."""


def main() -> NoReturn:
    """Serve the store that stdin describes; ``launch`` has the protocol."""
    request = pickle.load(sys.stdin.buffer)
    _discard(sys.stdin.fileno())
    open_file_limit.raise_limit()
    settings = MemberSettings(**request["settings"])
    files = SharedFiles(settings.data_dir)
    installation = request["installation"]
    # A rotated log creates its directory, which must stay gone if it has been deleted.
    output = f"{files.log}" if files.folder.is_dir() else os.devnull
    try:
        log = logs.setup("warn", "console", [output], ROTATION)
    except ConfigError:  # The disk may be full, and a compaction needs an owner.
        log = logs.setup("warn", "console", [os.devnull])
    with log:
        try:
            shell = _open(settings, request["timeout_s"], files, installation)
        except ClosedError:
            _report(None)
        except Exception as exc:
            _report(exc if isinstance(exc, RevstoreError) else StorageError(f"{exc!r}"))
        else:
            if shell.owned_head is None:
                shell.close_soon()  # Another process was faster.
            else:
                # The inherited lock may have been taken for a suspended client's, and
                # replaced. Or such a client shares it, and keeps it after our end.
                Beacon(files.process)
            _report(None)
            _wait_until_closed(shell, files)
    # The clients wait for this process to end, and it has nothing left to write.
    os._exit(0)


def _open(
    settings: MemberSettings,
    timeout_s: float | None,
    files: SharedFiles,
    installation: str,
) -> SharedShell:
    # The directory may be gone too, and opening the store would create it again.
    if not any(live_clients(files, installation)):
        raise StorageError(f"{files.clients} no longer lists the owner's client")
    shell = SharedShell(settings, None, __name__, deadline_after(timeout_s), None)
    signal.signal(signal.SIGTERM, lambda *_: shell.close_soon())
    opening = ThreadPromise(shell)
    shell.open(opening)
    native.Thread(
        target=_close_after_clients, args=(shell, files, installation), daemon=True
    ).start()
    _report_progress_until(opening)
    opening.value()
    return shell


def _report_progress_until(opening: ThreadPromise) -> None:
    """Keep the starter waiting during a long replay or conversion, but not if we hang."""
    reported = 0
    while not opening.wait_done(PROGRESS_S):
        usage = resource.getrusage(resource.RUSAGE_SELF)
        work = usage.ru_minflt + usage.ru_majflt + usage.ru_inblock + usage.ru_oublock
        if work >= reported + WORK_MIN:
            reported = work
            with suppress(BrokenPipeError):  # The starter is gone.
                os.write(sys.stderr.fileno(), PROGRESS_MARK)


def _close_after_clients(
    shell: SharedShell, files: SharedFiles, installation: str
) -> None:
    while True:
        try:
            if not _outlive_a_client(files, installation):
                break
        except OSError as exc:  # A lack of descriptors may pass.
            LOG.warn("cannot look for clients", error=f"{exc}")
            native.sleep(RETRY_S)
    shell.close_soon()


def _outlive_a_client(files: SharedFiles, installation: str) -> bool:
    """Wait until some client has left; return False if there is none."""
    for file in live_clients(files, installation):
        wait_for_shared_lock(file.fileno())
        return True
    return False


def _report(error: RevstoreError | None) -> None:
    with suppress(BrokenPipeError):  # The process that has started this one is gone.
        os.write(sys.stderr.fileno(), ERROR_MARK + pickle.dumps(error))
    _discard(sys.stderr.fileno())


def _discard(handle: int) -> None:
    null = os.open(os.devnull, os.O_RDWR)
    os.dup2(null, handle)
    os.close(null)


def _wait_until_closed(shell: SharedShell, files: SharedFiles) -> None:
    closed = ThreadPromise(shell)
    shell.when_closed(closed)
    while not closed.wait_done(CLOSING_PROGRESS_S):
        if shell.closing:  # The archive's last uploads may take long.
            files.report_progress()
