"""The "postgres" consensus plugin: stateless members with a log in PostgreSQL."""
