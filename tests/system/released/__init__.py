"""Programs written for a release keep working, and its stored data keeps opening."""
