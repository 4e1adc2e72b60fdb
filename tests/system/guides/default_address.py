"""Moves the examples that name no address away from the machine's port 2379."""

from tests.support.cluster import free_host
from tests.support.manual import follow


def own_address():
    """Return the variables that give a server and its clients a free loopback host."""
    host = free_host()
    return {
        "REVSTORE_LISTEN_CLIENT_URLS": f"http://{host}:2379",
        "REVSTORE_LISTEN_PEER_URLS": f"http://{host}:2380",
        "REVSTORE_INITIAL_ADVERTISE_PEER_URLS": f"http://{host}:2380",
        "ETCDCTL_ENDPOINTS": f"http://{host}:2379",
    }


def follow_at_own_address(text, folder):
    """Follow commands that use the default address, by omission or as localhost."""
    variables = own_address()
    # Nothing listens on this URL, and a restore treats its default in a special way.
    del variables["REVSTORE_INITIAL_ADVERTISE_PEER_URLS"]
    text = text.replace("localhost:2379", variables["ETCDCTL_ENDPOINTS"])
    return follow(text, folder, **variables)
