"""The etcd v3 services, independent of any transport.

``service`` lists the methods, and every call passes ``gate`` first. Most services have a
module of their name, such as ``kv`` or ``lease``. ``writes`` and ``reads`` are the routes
from there to the replica.
"""
