"""``revstore ctl``, and the queries that the console shares with it."""
