"""The multi-version store on top of any backend."""
