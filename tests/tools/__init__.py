"""Programs that generate files and check installations."""
