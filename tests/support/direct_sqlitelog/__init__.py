"""The example log of release 0.6, which implements ``Wal`` directly.

Faulty plugins and mutants start from it, because ``RecordLog`` would prevent most of
their faults.
"""
