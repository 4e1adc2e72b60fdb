"""A revstore consensus plugin for clusters of one member."""
