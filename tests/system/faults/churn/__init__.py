"""Clients come and go on three members, whose resource usage must level off."""
