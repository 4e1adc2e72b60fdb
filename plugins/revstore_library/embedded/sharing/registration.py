"""Keeps the settings of all processes that share a store equal.

Any of them may become the owner. With other settings, a takeover would silently change
the limits, the durability or the archive.
"""

from __future__ import annotations

import hashlib
import json
import os
import tempfile
from typing import Any

import msgspec

from revstore.common import native
from revstore.common.directory_lock import InUseLock
from revstore.common.fork import guard_forks, no_fork
from revstore.common.platform import make_durable, try_lock
from revstore.errors import ConfigError, LockedError, StorageError
from revstore.version import PREVIOUS_RELEASE, revstore_version
from revstore_library.client.shared_files import SharedFiles
from revstore_member.replica.settings import MemberSettings, PluginChoice

ATTEMPTS_MAX = 2000
RETRY_S = 0.005
DIGEST = "sha256:"
_PLUGIN_LISTS = {"policies": "policy", "layers": "layer"}
RELEASE = "release"
"""The key for the first process's release, beside its settings.

The number is not compared: upgraded processes may have replaced that one long ago.
"""
ONE_USER = (
    "all processes must run as the store's user, so open it only after changing users"
)


class Registration:
    """Marks the store as in use by this process, until ``close``."""

    def __init__(self, files: SharedFiles, settings: MemberSettings) -> None:
        """Raises ConfigError for another user or other settings, or StorageError."""
        self._files = files
        self._in_use = InUseLock()
        """Also covers the time between two owners."""
        ours = _describe(settings)
        try:
            make_durable(files.folder)
            self._in_use.acquire(files.directory)
            _check_user(files)
            # The socket gives full access, and not every system checks its own mode.
            files.folder.chmod(0o700)
            with no_fork:
                handle = os.open(files.settings, os.O_RDWR | os.O_CREAT, 0o600)
                self._file = os.fdopen(handle, "r+b", buffering=0)
                guard_forks(self)
            theirs = self._join(files, {**ours, RELEASE: revstore_version()})
            _check_release(files, theirs)
            _check_equal(files, ours, theirs)
        except BaseException as exc:
            self.close()
            if isinstance(exc, OSError):
                advice = f"; {ONE_USER}" if isinstance(exc, PermissionError) else ""
                raise StorageError(
                    f"data directory {files.directory}: {exc}{advice}"
                ) from exc
            raise

    def _join(self, files: SharedFiles, ours: dict[str, Any]) -> dict[str, Any]:
        """Take the shared lock, and return the settings of the first process."""
        file = self._file
        for _ in range(ATTEMPTS_MAX):
            if try_lock(file.fileno()):
                # All had closed the store, so leases start over, as in any other store.
                files.leases.unlink(missing_ok=True)
                files.reopened.touch()
                file.truncate(0)
                os.pwrite(file.fileno(), json.dumps(ours).encode(), 0)
            if try_lock(file.fileno(), shared=True):
                file.seek(0)
                try:
                    return dict(json.loads(file.readall()))
                except ValueError:
                    pass  # The first process was killed while it wrote them.
            native.sleep(RETRY_S)
        raise LockedError(
            f"{files.settings} is locked or damaged; close the store in all processes"
        )

    def check_in_place(self) -> None:
        """Raise StorageError if the path no longer leads to the store that we joined."""
        try:
            found = self._files.settings.stat()
            if os.path.samestat(found, os.fstat(self._file.fileno())):
                return
        except (FileNotFoundError, NotADirectoryError):
            pass
        except OSError:
            return  # That proves nothing.
        raise StorageError(
            f"{self._files.settings} was deleted, moved or replaced while the store was "
            "open; open the store again"
        )

    def close(self) -> None:
        """Leave. In a forked child, the parent stays registered."""
        if hasattr(self, "_in_use"):
            self._in_use.release()
        if hasattr(self, "_file"):
            self._file.close()

    after_fork_in_child = __del__ = close


def _check_release(files: SharedFiles, theirs: dict[str, Any]) -> None:
    """Refuse to join a store that only releases before the previous one have served."""
    if RELEASE in theirs:
        return
    # The previous release states its number only to peers, so here it looks like an older
    # one, except that its owners leave a beacon. They create it before they delete
    # ``reopened``, so that file is looked at first.
    has_been_served = not files.reopened.exists()
    if has_been_served and not files.beacon.exists():
        raise ConfigError(
            f"the processes that share {files.directory} run a release before "
            f"{PREVIOUS_RELEASE}; close the store in all of them first"
        )


def _check_user(files: SharedFiles) -> None:
    """Even root must stay out: as the owner, it would create files that only it can use."""
    user = files.folder.stat().st_uid
    if user == os.geteuid():
        return
    # Some file systems give all files to one user, whoever creates them.
    with tempfile.TemporaryFile(dir=files.folder) as probe:
        if os.fstat(probe.fileno()).st_uid != user:
            raise ConfigError(
                f"{files.folder} belongs to user {user}; {ONE_USER}, or use "
                f"revstore.connect({files.endpoint!r})"
            )


def _describe(settings: MemberSettings) -> dict[str, Any]:
    """Return the settings by the names of ``open``'s arguments, without secrets."""
    described: dict[str, Any] = {}
    for name, value in msgspec.structs.asdict(settings).items():
        if name in ("convert_backend", "old_backend_options", "old_layer_options"):
            continue  # Only the first owner uses them.
        if isinstance(value, PluginChoice):
            described[name] = value.name
            described[f"{name}_options"] = _digest(dict(value.options))
        elif name in _PLUGIN_LISTS:
            if value:
                plugins = [(choice.name, dict(choice.options)) for choice in value]
                described[_PLUGIN_LISTS[name]] = _digest(plugins)
        elif isinstance(value, int | float):
            described[name] = value
        elif name != "data_dir":
            described[name] = _digest(value)
    described["the settings of the archive or another listener"] = described.pop(
        "listener_flags"
    )
    return described


def _digest(value: object) -> Any:
    text = json.dumps(value, sort_keys=True, default=str)
    return DIGEST + hashlib.sha256(text.encode()).hexdigest()


def _check_equal(
    files: SharedFiles, ours: dict[str, Any], theirs: dict[str, Any]
) -> None:
    # These are recorded only if they are used, as the previous release never does.
    lists = _PLUGIN_LISTS.values()
    conflicts = [name for name in lists if (name in ours) != (name in theirs)]
    # The previous release lacks this setting, and its programs count on their history.
    theirs = {"when_full": _digest("refuse"), **theirs}
    for name, value in ours.items():
        other = theirs.get(name, value)  # The previous release may lack a setting.
        if other != value:
            is_shown = not f"{value}".startswith(DIGEST)
            conflicts.append(name + f" ({other!r}, not {value!r})" * is_shown)
    if conflicts:
        raise ConfigError(
            f"the processes that share {files.directory} use other values for "
            f"{', '.join(conflicts)}; pass the same settings, or close the store in all "
            "of them first"
        )
