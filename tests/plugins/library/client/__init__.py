"""Client tests: state machines, I/O with fake members, and real servers."""
