"""Stops a process that has a member's IDs, but must not act as that member.

Peers recognize a member only by its cluster ID and member ID. These cases have the right
IDs, and would still do harm (docs/design/identity.md):

    case                                          gathers the facts   decides
    --------------------------------------------  ------------------  ---------------
    it runs on a copy of a member's directory     copies              copy_decision
    it has --force-new-cluster, but live peers    force_flag          force_decision
    a peer's --force-new-cluster has removed it   forced_recovery     recoveries (core)

``force_flag`` runs before the member opens its data. ``monitor`` runs the other two
afterwards, and ``forced_recovery`` uses ``rejections`` and ``record_sync``.
"""
