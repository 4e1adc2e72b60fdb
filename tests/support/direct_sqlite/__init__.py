"""The SQLite example of release 0.4, which implements ``Backend`` directly.

Faulty plugins and mutants start from it, because ``EngineBackend`` would prevent many of
their faults. It counts free pages as used, and does not notice lost files.
"""
