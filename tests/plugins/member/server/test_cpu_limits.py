"""The CPU quota of this process, as containers report it."""

from math import inf

import pytest

from revstore_member.server import cpu_limits

V1 = "5:cpu,cpuacct:/pod/app\n3:cpuset:/other\n0::/\n"
V2 = "0::/pod/app\n"


def version_1(group, quota_us):
    return {
        f"cpu,cpuacct/{group}/cpu.cfs_quota_us": f"{quota_us}\n",
        f"cpu,cpuacct/{group}/cpu.cfs_period_us": "100000\n",
    }


SYSTEMS = {
    "nothing to read": (None, {}, inf),
    "garbled groups": ("what\n", {}, inf),
    "v2 without a quota": (V2, {"pod/app/cpu.max": "max 100000\n"}, inf),
    "v2": (V2, {"pod/app/cpu.max": "125000 50000\n"}, 2.5),
    "v2 garbled": (V2, {"pod/app/cpu.max": "5 0", "pod/cpu.max": ""}, inf),
    "v2 ancestor": (V2, {"pod/app/cpu.max": "8 1", "pod/cpu.max": "3 1"}, 3),
    "v2 namespace": ("0::/\n", {"cpu.max": "50000 100000\n"}, 0.5),
    "v1 without a quota": (V1, version_1("pod/app", -1), inf),
    "v1": (V1, version_1("pod/app", 400000), 4),
    "v1 container": (V1, version_1(".", 200000), 2),
}


@pytest.mark.parametrize(("groups", "files", "cores"), SYSTEMS.values(), ids=SYSTEMS)
def test_quota(groups, files, cores, tmp_path, monkeypatch):
    """The tightest quota counts, and whatever cannot be read is no quota."""
    monkeypatch.setattr(cpu_limits, "ROOT", tmp_path)
    files = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    if groups is not None:
        files["proc/self/cgroup"] = groups
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert cpu_limits.read_quota() == cores
