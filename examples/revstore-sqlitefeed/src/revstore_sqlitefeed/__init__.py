"""A revstore listener that feeds the changes into SQLite."""
