"""Makes random changes to a store."""

from revstore.common.steps import finish
from revstore_member.state.mvcc.tables import LEASE


def change(store, rng, keys):
    """Apply one random transaction."""
    txn = store.begin()
    for key in rng.sample(keys, min(len(keys), rng.choice((1, 1, 1, 3, 10, 140)))):
        if rng.random() < 0.8:
            value = rng.randbytes(rng.choice((0, 1, 7, 8, 9, 130, 3000)))
            txn.put(key, value, rng.choice((0, 0, 0, 7, -1)))
        elif rng.random() < 0.9:
            txn.delete_key(key)
        else:
            finish(txn.delete(key, key[:1] + b"\xff", None))
    txn.commit()
    if rng.random() < 0.1:
        store.system.put(LEASE, rng.randbytes(1), rng.randbytes(rng.randrange(3)))
        store.system.delete(LEASE, rng.randbytes(1))
