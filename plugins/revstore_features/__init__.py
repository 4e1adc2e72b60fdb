"""The features that join a server through the member's hooks."""
