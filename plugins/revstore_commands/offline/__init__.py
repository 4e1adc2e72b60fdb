"""Tools for data directories that are not open: restore, migrate, defragment."""
