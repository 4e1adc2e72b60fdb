"""The suites that measure revstore for its manual; see README.md."""
