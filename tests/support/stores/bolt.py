"""Writes bbolt files from lists of rows."""

from revstore_member.backup.bolt.writer import BucketRows, DatabaseWriter
from revstore_member.state.mvcc.bulk.batches import RowBatch


def in_batches(pairs, rows):
    return [RowBatch.of(pairs[at : at + rows]) for at in range(0, len(pairs), rows)]


def write(buckets, path, chunk_rows=100):
    """Write each bucket's sorted pairs to a database file."""
    writer = DatabaseWriter(
        {
            name: BucketRows.of(pairs)._replace(batches=in_batches(pairs, chunk_rows))
            for name, pairs in buckets.items()
        }
    )
    data = b"".join(writer.pieces())
    assert len(data) == writer.size_bytes
    path.write_bytes(data)
