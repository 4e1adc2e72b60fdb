"""Keeps a member with the right IDs, but the wrong past or place, from doing harm.

docs/design/identity.md explains the rules.
"""
