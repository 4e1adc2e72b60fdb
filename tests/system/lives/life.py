"""Runs a life's events on three servers, as an operator who follows the manual.

After each event, every member must serve exactly the writes that were acknowledged and
not given up.
"""

import itertools
import shutil
import urllib.request

import pytest

import revstore
from tests.support.cluster import Cluster, MemberProcess, free_host
from tests.support.process import run_command, wait_for
from tests.support.refusals import await_refusal
from tests.support.stores.mount import Mount

FORCE = "--force-new-cluster"
TOKEN = "--initial-cluster-token=life"


class Life:
    def __init__(self, path, is_automatic, program):
        """``program`` is the command that stands for ``revstore``."""
        self._path = path
        self._is_automatic = is_automatic
        self.program = program
        self._mount = Mount(path)
        flags = [TOKEN, f"--archive={self._mount.url}", "--archive-interval=50ms"]
        flags += ["--archive-close-timeout=200ms", "--strict-reconfig-check=false"]
        if is_automatic:
            flags += ["--auto-membership", "--restore-if-empty"]
        self.cluster = Cluster(path, ["lmdb"] * 3, flags)
        self._leftover = {name: [] for name in self.cluster.members}
        """The flags that have stayed in each member's configuration."""
        self._numbers = itertools.count(1)
        self._expected = {}
        self._revision = 0
        """The newest one that a client has seen."""

    def begin(self):
        self._start(self._members("abc"))
        self._check()

    def go_through(self, events):
        for event in events:
            print(event)  # noqa: T201 - shown after a failure
            getattr(self, event.name)(self._members(event.order), event.is_rough)
            self._check()

    # ----- events

    def restart(self, members, all_at_once):
        if all_at_once:
            self.cluster.kill()
            self._start(members)
            return
        for member in members:
            member.stop()
            self._start([member])

    def replace(self, members, is_rough):
        """One member loses its disk."""
        lost, peer, _ = members
        self._wipe([lost])
        if not self._is_automatic:
            self._change_members(peer, "remove", lost.member_id)
        self._join(lost, members)

    def force(self, members, with_the_archive):
        """Two members are lost, and the survivor lacks their last write."""
        survivor, *lost = members
        survivor.stop()
        self._put(lost, "given up")
        if self._mount.is_present:
            self._wait_until_archived(lost)
        self._wipe(lost)
        if with_the_archive:
            self._mount.fail()
        if self._is_automatic:
            self._leftover[survivor.name] = [f"{FORCE}-once={next(self._numbers)}"]
            self._start(members)
            return
        self._start([survivor], FORCE)
        for count, member in enumerate(lost, 2):
            self._join(member, members[:count])
        # A flag that the next start has too would count as left over.
        survivor.stop()
        self._start([survivor])

    def restore(self, members, by_hand):
        """All disks are lost, and the archive has everything."""
        self.return_archive(members, False)
        self._wipe(members)
        seen = self._revision
        if by_hand or not self._is_automatic:
            for member in members:
                _, _, *flags = self.cluster.command(member)
                run_command(*self.program, "restore", self._mount.url, *flags)
        self._start(members)
        for member in members:
            with self._connect([member]) as client:
                assert client.maintenance.status().revision > seen + 1
                assert _values(client.at(seen)) == self._expected
                with pytest.raises(revstore.errors.CompactedError):
                    client.at(seen + 1).get("key")

    def copy(self, members, with_the_archive):
        """A member's disk is copied, and serves as a cluster of its own for a while."""
        original = members[0]
        copy = MemberProcess(
            f"copy-{next(self._numbers)}", self._path, "lmdb", free_host()
        )
        original.stop()
        shutil.copytree(original.data_dir, copy.data_dir)
        self._start([original])
        copy.command = [
            *self.program,
            "serve",
            FORCE,
            f"--data-dir={copy.data_dir}",
            f"--listen-client-urls={copy.client_url},{copy.tcp_url}",
            f"--listen-peer-urls={copy.peer_url}",
            f"--initial-advertise-peer-urls={copy.peer_url}",
            f"--initial-cluster-token={copy.name}",
            *[f"--archive={self._mount.url}"] * with_the_archive,
        ]
        with copy:
            copy.start()
            self._put([copy], "only in the copy")
            copy.stop()

    def old_disks(self, members, is_rough):
        """All members start on earlier snapshots of their disks, by mistake."""
        self.return_archive(members, False)
        for member in members:
            member.stop()
            shutil.copytree(member.data_dir, f"{member.data_dir}.old")
        self._start(members)
        self._check()
        self._wait_until_archived(members)
        self.cluster.kill()
        for member in members:
            member.data_dir.rename(f"{member.data_dir}.new")
            member.data_dir.with_suffix(".old").rename(member.data_dir)
            self._spawn(member)
        # The others may lose their quorum before they can tell.
        first = wait_for(
            lambda: next((m for m in members if m.returncode), None), "exit"
        )
        assert "behind its archive" in await_refusal(first)
        assert not any("ready to serve" in member.run_log_text for member in members)
        self._wipe(members)
        for member in members:
            member.data_dir.with_suffix(".new").rename(member.data_dir)
        self._start(members)

    def break_archive(self, members, is_rough):
        self._mount.fail()

    def hide_archive(self, members, at_a_reboot):
        if at_a_reboot:
            self.cluster.kill()
        self._mount.hide()
        if at_a_reboot:
            self._start(members)

    def return_archive(self, members, at_a_reboot):
        if at_a_reboot:
            self.cluster.kill()
        self._mount.bring_back()
        if at_a_reboot:
            self._start(members)
        self._check()
        self._wait_until_archived(members)

    # ----- the operator's steps

    def _members(self, names):
        return [self.cluster.members[name] for name in names]

    def _spawn(self, member, *flags):
        command = self.cluster.command(member, *self._leftover[member.name], *flags)
        member.command = [*self.program, *command[1:]]
        member.spawn()

    def _start(self, members, *flags):
        for member in members:
            self._spawn(member, *flags)
        for member in members:
            self.cluster.await_ready(member)

    def _wipe(self, members):
        for member in members:
            member.kill()
        for member in members:
            shutil.rmtree(member.data_dir)

    def _join(self, member, members):
        if self._is_automatic:
            self._start([member])
            return
        peer = next(other for other in members if other is not member)
        self._change_members(peer, "add", member.name, f"--peer-urls={member.peer_url}")
        roster = ",".join(f"{each.name}={each.peer_url}" for each in members)
        self._start(
            [member], f"--initial-cluster={roster}", "--initial-cluster-state=existing"
        )

    def _change_members(self, through, *arguments):
        self._put([through], "shows that there is a leader", key="probe")
        self.cluster.ctl("member", *arguments, on=through)

    # ----- checks

    def _connect(self, members):
        return revstore.connect([member.tcp_url for member in members], timeout_s=30)

    def _put(self, members, value, key="unchecked"):
        def is_acknowledged():
            _check_running(members)
            try:
                with self._connect(members) as client:
                    self._revision = client.put(key, value).revision
            except revstore.errors.RevstoreError:
                return False
            return True

        wait_for(is_acknowledged, "a write")

    def _check(self):
        members = list(self.cluster.members.values())
        key = f"key/{next(self._numbers)}"
        self._put(members, "value", key)
        self._expected[key.encode()] = b"value"
        for member in members:
            _check_running(members)
            with self._connect([member]) as client:
                assert _values(client) == self._expected
                assert client.get("unchecked") is None
            assert "another store's timeline" not in member.run_log_text

    def _wait_until_archived(self, members):
        line = "revstore_archive_restorable_revision "

        def is_archived():
            _check_running(members)
            lines = (each for member in members for each in _metrics(member))
            values = (
                float(each[len(line) :]) for each in lines if each.startswith(line)
            )
            return self._revision in values

        wait_for(is_archived, "the upload", poll_s=0.1)


def _values(store):
    return {pair.key: pair.value for pair in store.range(prefix="key/")}


def _check_running(members):
    for member in members:
        assert member.returncode is None, member.run_log_text[-2000:]


def _metrics(member):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"{member.client_url}/metrics", timeout=30) as response:
            return response.read().decode().splitlines()
    except OSError:  # It has just stopped, which the caller reports.
        return []
