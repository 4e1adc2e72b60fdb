"""etcd's JSON gateway at ``/v3/``."""
