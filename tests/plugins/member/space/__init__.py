"""Tests of the quota, the reserve, and the ways to get room again."""
