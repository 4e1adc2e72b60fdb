"""Messages, calls and snapshots between members."""
