"""Connection, TLS and peer management shared by all transports.

``tls`` builds the TLS contexts, and reloads rotated certificates. ``name_and_crl_checks``
and ``x509`` add etcd's rules for accepting one. ``inflight_requests`` and
``unread_responses`` bound the memory that clients can hold.
"""
