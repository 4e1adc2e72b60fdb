"""Describes calls without their keys and values, for ``revstore bench record``.

Servers, embedded stores and the recorder of etcd share it, and load it only to record.
See docs/design/api.md.
"""
