"""The member's hooks, and the features as plugins."""
