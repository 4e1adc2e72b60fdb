"""Tests for etcd's database files."""
