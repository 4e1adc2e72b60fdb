"""Members that find each other, and create, join and leave a cluster by themselves.

``automatic``   ``--auto-membership``; ``startup`` connects it to a server
``scale_down``  the command that removes members from such a cluster
``discovery``   etcd's ``--discovery-srv`` and ``--discovery-token``
``flags``       the flags of all of these
"""
