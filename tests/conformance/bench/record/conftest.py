"""Records a server without waiting."""

import pytest

from revstore.cli.main import main
from revstore_bench.record import members, servers
from revstore_bench.workload import find_workload


@pytest.fixture
def record(tmp_path, monkeypatch):
    """Return a function that runs ``bench record``, with ``load`` instead of waiting."""

    def record(url, load, *flags, connect_s=60):
        clock = [0.0]

        async def pause(seconds):
            load()
            clock[0] += 1e6

        out = tmp_path / "out.toml"
        with monkeypatch.context() as patch:
            # The machine may be busy.
            patch.setattr(members, "INTERVAL_S", 300)
            patch.setattr(members, "POLL_TIMEOUT_S", 60)
            patch.setattr(servers, "CONNECT_TIMEOUT_S", connect_s)
            patch.setattr(members, "pause", pause)
            patch.setattr(members, "monotonic", lambda: clock[0])
            flags = flags if "--seconds" in flags else (*flags, "--seconds", "0.01")
            assert main(["bench", "record", url, "--out", str(out), *flags]) == 0
        return find_workload(str(out))

    return record
