"""Moves the examples that name no address away from the machine's port 2379."""

from tests.support.cluster import free_host


def own_address():
    """Return the variables that give a server and its clients a free loopback host."""
    host = free_host()
    return {
        "REVSTORE_LISTEN_CLIENT_URLS": f"http://{host}:2379",
        "REVSTORE_LISTEN_PEER_URLS": f"http://{host}:2380",
        "REVSTORE_INITIAL_ADVERTISE_PEER_URLS": f"http://{host}:2380",
        "ETCDCTL_ENDPOINTS": f"http://{host}:2379",
    }
