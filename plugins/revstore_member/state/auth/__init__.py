"""Users, roles, permissions and tokens.

``store`` applies the changes, and finds a call's user from its token or certificate.
``checks`` decides what that user may do. ``tokens`` and ``signed_tokens`` are the two
kinds of token.
"""
