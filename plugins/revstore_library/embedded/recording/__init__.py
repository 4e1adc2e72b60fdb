"""Samples a program's calls while it runs under ``revstore bench record``."""
