"""The space that a member takes: its limits, and how it gets room again."""
