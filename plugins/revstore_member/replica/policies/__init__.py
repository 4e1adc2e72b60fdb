"""Asks policies about writes before they are proposed, and has the quotas for prefixes.

A member loads this package only once it has a policy or a quota.
"""
