"""Members that find each other, and found, join and leave a cluster by themselves."""
