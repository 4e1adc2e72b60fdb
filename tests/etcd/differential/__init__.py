"""Differential tests: revstore must respond exactly like a real etcd."""
