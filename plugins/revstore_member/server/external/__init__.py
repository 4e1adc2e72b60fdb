"""Connects a server to an external log; see ``interfaces.external_log``."""
