"""``--auto-membership``: members run etcd's ``member add``, ``promote`` and ``remove``.

Every process gets the same flags at every start, as in a StatefulSet, and finds out from
its peers whether to create the cluster or to join it (docs/design/auto-membership.md).

``messages``     the queries and reports, and the terms *roster*, *seat* and *survey*
``decision``     the rules, as pure functions
``poller``       sends the queries, and carries out the steps that the rules return
``newcomer``     a process without data: creates the cluster, or joins it
``agent``        a running member: reports its state, and requests its own changes
``changes``      the leader: checks and makes the requested changes
``admission``    the URLs that may join while authentication is enabled
``change_log``   the audit trail of the requested changes
``surplus``      removes the members that a scale-down omits
``force_once``   ``--force-new-cluster-once``

All I/O goes through interfaces, so the simulator runs this code too.
"""
