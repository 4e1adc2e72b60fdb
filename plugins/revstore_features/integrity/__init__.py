"""The checks that a member is who it claims to be, and has its peers' data.

docs/design/identity.md and docs/troubleshooting.md explain the rules.
"""
