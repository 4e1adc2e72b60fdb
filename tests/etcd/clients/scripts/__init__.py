"""Client sessions, each run in its own virtual environment."""
