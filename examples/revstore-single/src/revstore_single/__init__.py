"""A revstore consensus plugin for single-member clusters."""
