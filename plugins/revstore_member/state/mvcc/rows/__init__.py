"""The format of the rows in each keyspace."""
