"""The "solo" consensus plugin for single-member clusters."""
