"""Tests for restore, migration and defragmentation."""
