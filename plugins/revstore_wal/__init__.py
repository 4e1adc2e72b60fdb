"""The "segment" write-ahead log: etcd's file format, group commit, CRC-32C.

``log`` implements the contract. ``writer`` appends batches, and ``syncer`` makes them
durable. ``scan`` reads the log when it opens, and tells a torn write from corruption.
"""
