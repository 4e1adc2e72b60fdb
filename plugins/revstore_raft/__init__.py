"""Sans-I/O implementation of Raft; see docs/design/raft-core.md.

``machine`` implements the plugin interface, ``state`` holds a member's state, and
``step`` dispatches ticks and messages to the handlers in the other modules.

Comments cite the *paper*, Ongaro and Ousterhout's "In Search of an Understandable
Consensus Algorithm (Extended Version)", and Ongaro's *thesis*, "Consensus: Bridging
Theory and Practice". C-01 and the like are clauses of the plugin interface.
"""
