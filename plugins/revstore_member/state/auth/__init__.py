"""Users, roles, permissions and tokens.

``store`` applies the changes, and finds a call's user from its token or certificate.
``state`` caches the stored users and roles. ``permissions`` turns a user's roles into
the key ranges that it may read and write, and ``checks`` tests a request against those.
``tokens`` and ``signed_tokens`` are the two kinds of token.
"""
