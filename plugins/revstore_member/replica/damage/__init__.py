"""Finds damage in a member's data, and repairs it; see docs/design/repair.md.

``scrubber`` finds it. ``repair`` decides what to do, from the peers' ``peer_status`` and
its own ``repair_files``. ``backend_copy`` then replaces the backend, or ``rebuild`` the
log as well.
"""
