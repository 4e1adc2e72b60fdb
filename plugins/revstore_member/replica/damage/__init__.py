"""Finds damage in a member's data, and repairs it with a peer's (docs/design/repair.md).

``scrubber``         verifies all stored data in the background
``repair``           runs a repair while the member is closed
``repair_decision``  decides whether a repair is allowed, and from which peer
``notes``            the small files that record damage and the peers' URLs
``repair_files``     moves the damaged files out of the way
``backend_copy``     replaces only the backend, if the log is intact
``rebuild``          refills a member that has lost its log, before it votes again
``rebuild_service``  the healthy peers' side of both repairs
``log_ids``          recognizes a member that has lost its log
"""
