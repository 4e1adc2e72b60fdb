"""A private PostgreSQL server on loopback, for the demo, tests and benchmarks."""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import reserve_port

USER = "revstore"
PROGRAMS_VARIABLE = "PGBIN"
NOT_INSTALLED = (
    "PostgreSQL's server programs are not installed; install them (Debian: "
    "postgresql), put initdb on the PATH, or set PGBIN to its directory"
)
TIMEOUT_S = 120
LOG_CHARS_SHOWN = 1000


def find_programs() -> Path | None:
    """Return the directory that contains ``initdb``, or None if there is none.

    Raises: ConfigError if ``PGBIN`` names a directory without it.
    """
    if chosen := os.environ.get(PROGRAMS_VARIABLE):
        if not Path(chosen, "initdb").is_file():
            raise ConfigError(f"{PROGRAMS_VARIABLE} is {chosen!r}, which has no initdb")
        return Path(chosen).absolute()
    if on_path := shutil.which("initdb"):
        return Path(on_path).resolve().parent
    # Debian and Red Hat keep the server programs off the PATH.
    found = [
        *Path("/usr/lib/postgresql").glob("*/bin/initdb"),
        *Path("/usr").glob("pgsql-*/bin/initdb"),
    ]
    return max(found).parent if found else None


class LocalServer:
    """A server with its files in ``directory``. Its methods raise ConfigError."""

    def __init__(self, directory: Path) -> None:
        programs = find_programs()
        if programs is None:
            raise ConfigError(NOT_INSTALLED)
        self._programs = programs
        self.directory = directory.absolute()
        self.data = self.directory / "data"
        self._password_file = self.directory / "password"
        # PostgreSQL refuses to run as root.
        self._account = "nobody" if os.geteuid() == 0 else None
        self.port = reserve_port()

    @property
    def password(self) -> str:
        """The superuser's password; valid after ``create``."""
        return self._password_file.read_text()

    @property
    def url(self) -> str:
        """The URL, including the password."""
        return f"postgresql://{USER}:{self.password}@127.0.0.1:{self.port}/postgres"

    def create(
        self, primary: LocalServer | None = None, *, standby: bool = True
    ) -> None:
        """Create the files, unless they exist.

        With ``primary``, create its standby, or else an independent copy of it.
        """
        if self.data.exists():
            return
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        password = secrets.token_hex(16) if primary is None else primary.password
        self._password_file.write_text(password)
        if self._account is not None:
            shutil.chown(self.directory, self._account)
            shutil.chown(self._password_file, self._account)
        if primary is None:
            access = f"--username={USER}", f"--pwfile={self._password_file}"
            locale = "--no-locale", "--encoding=UTF8"
            self._run("initdb", "--auth=scram-sha-256", "--no-sync", *access, *locale)
        else:
            source = f"--dbname={primary.url}", "--checkpoint=fast", "--no-sync"
            self._run("pg_basebackup", *["--write-recovery-conf"] * standby, *source)

    def start(self, **settings: object) -> None:
        """Start the server and wait until it accepts connections."""
        settings |= {
            "port": self.port,
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": "",
        }
        options = " ".join(f"-c {name}='{value}'" for name, value in settings.items())
        log = self.directory / "server.log"
        try:
            self._run("pg_ctl", "start", f"--log={log}", f"--options={options}")
        except ConfigError as error:
            # A temporary directory is gone before anybody can read the log.
            text = log.read_text(errors="replace") if log.exists() else ""
            raise ConfigError(f"{error}\n{text[-LOG_CHARS_SHOWN:]}") from None

    def stop(self, mode: str = "fast") -> None:
        """Stop the server if it is running. Mode "immediate" is like a crash."""
        if (self.data / "postmaster.pid").exists():
            self._run("pg_ctl", "stop", f"--mode={mode}")

    def promote(self) -> None:
        """Make a standby the primary."""
        self._run("pg_ctl", "promote")

    def _run(self, program: str, *arguments: str) -> None:
        command = [str(self._programs / program), f"--pgdata={self.data}", *arguments]
        result = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            cwd="/",
            user=self._account,
            extra_groups=None if self._account is None else [],
            start_new_session=True,  # Ctrl-C must reach the members first.
            check=False,
        )
        if result.returncode:
            hint = f" (run as user {self._account})" if self._account else ""
            raise ConfigError(
                f"{program} failed in {self.directory}{hint}: {result.stderr.strip()}"
            )


@contextmanager
def local_server(directory: Path | None = None) -> Iterator[LocalServer]:
    """Yield a server that is not created yet; afterwards, stop it.

    Without a ``directory``, its files are deleted too.
    """
    with ExitStack() as stack:
        if directory is None:
            directory = Path(
                stack.enter_context(TemporaryDirectory(prefix="postgres-"))
            )
        server = LocalServer(directory)
        try:
            yield server
        finally:
            with suppress(ConfigError):
                server.stop()


@contextmanager
def temporary_database(directory: Path | None) -> Iterator[Mapping[str, Any]]:
    """Run a server and yield the plugin options for it; see ``ExternalLogDriver``."""
    with local_server(directory) as server:
        server.create()
        server.start()
        yield {"url": server.url}
