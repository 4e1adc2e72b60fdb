"""Sans-I/O implementation of Raft; see docs/design/raft-core.md.

``machine`` implements the plugin interface, ``state`` holds a member's state, and
``step`` dispatches ticks and messages to the handlers in the other modules.
"""
