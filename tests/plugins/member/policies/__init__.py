"""Tests of policies, and of the quotas for prefixes."""
