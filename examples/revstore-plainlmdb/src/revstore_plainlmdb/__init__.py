"""A revstore backend that uses LMDB through ``EngineBackend``."""
