"""Tests of the "postgres" consensus plugin against real PostgreSQL servers."""
