-- Evidence for garbage collection, and the position by which a cluster recognizes an older copy of its database.
-- dialect: sqlite

-- The chunk that the blob held, so that its row can be checked before the deletion. NULL: queued by an earlier release.
ALTER TABLE blob_gc ADD COLUMN chunk_id BLOB;

-- A second copy of the primary key: a chunk is deleted only when both have no reference to it. InnoDB has page checksums
-- and needs none.
CREATE INDEX chunk_ref_copy ON chunk_ref (chunk_id);

-- Blobs that no row names. They stay on their devices. ref_id: of the write that stored the blob.
CREATE TABLE blob_quarantine (
    blob_id BLOB NOT NULL PRIMARY KEY,
    chunk_id BLOB NOT NULL,
    ref_id BLOB NOT NULL,
    bytes INTEGER NOT NULL,
    since_ms INTEGER NOT NULL
) WITHOUT ROWID;

CREATE INDEX blob_quarantine_by_time ON blob_quarantine (since_ms);

-- The sum of `changes` counts the transactions in which gateways changed buckets or objects. Concurrent transactions use
-- different slots. The name sorts last, so that a dump loads this table after all others.
CREATE TABLE write_position (
    slot INTEGER NOT NULL PRIMARY KEY,
    changes INTEGER NOT NULL
) WITHOUT ROWID;

-- dialect: mysql

ALTER TABLE blob_gc ADD COLUMN chunk_id VARBINARY(32);

CREATE TABLE blob_quarantine (
    blob_id VARBINARY(16) NOT NULL,
    chunk_id VARBINARY(32) NOT NULL,
    ref_id VARBINARY(16) NOT NULL,
    bytes BIGINT NOT NULL,
    since_ms BIGINT NOT NULL,
    PRIMARY KEY (blob_id),
    KEY blob_quarantine_by_time (since_ms)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;

CREATE TABLE write_position (
    slot INT NOT NULL,
    changes BIGINT NOT NULL,
    PRIMARY KEY (slot)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
