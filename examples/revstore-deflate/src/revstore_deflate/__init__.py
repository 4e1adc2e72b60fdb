"""A revstore write-ahead log that uses SQLite."""
