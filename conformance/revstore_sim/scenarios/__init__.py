"""Replays Raft scenarios in etcd's test format; see docs/design/raft-scenarios.md."""
