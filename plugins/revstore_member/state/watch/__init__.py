"""Watches. One hub serves all of a member's streams."""
