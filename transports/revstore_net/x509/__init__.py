"""The rules that etcd applies to certificates, on top of the TLS library's own.

Nothing here checks a signature. See ``docs/design/certificates.md``.
"""
