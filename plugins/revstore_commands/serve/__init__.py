"""``revstore serve`` and ``revstore config``."""
