"""Helpers for members that must refuse to start."""

from tests.support.process import wait_for


def peer_transports(long_run):
    """Return the default peer transport, or all of them in a long run."""
    return ("grpc", "tcp", "etcd") if long_run else ("grpc",)


def refusal(member):
    """Start a member that must exit without serving, and return its output."""
    member.spawn()
    return await_refusal(member)


def await_refusal(member):
    """Like ``refusal``, for a member that has been spawned."""

    def has_served():
        return "ready to serve" in member.run_log_text

    wait_for(lambda: member.returncode is not None or has_served(), "an exit")
    assert not has_served()
    assert member.returncode
    return member.run_log_text
