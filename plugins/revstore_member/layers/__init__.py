"""Applies layer plugins to a member's backend, logs and files (docs/design/layers.md).

A member without layers imports none of this, unless its log is external.
"""
