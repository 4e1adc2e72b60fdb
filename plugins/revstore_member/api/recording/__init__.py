"""Describes calls without their values and whole keys, for ``revstore bench record``.

Servers, embedded stores and the recorder of etcd share it, and load it only to record.
See docs/design/api.md.
"""
