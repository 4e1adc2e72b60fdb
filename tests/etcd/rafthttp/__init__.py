"""Tests for clusters that mix revstore and etcd members."""
