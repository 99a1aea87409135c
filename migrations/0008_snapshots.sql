-- Bucket snapshots. A head or a past row is in snapshot n when born < n <= died; heads have not died.
-- Every new column has a default, so that running gateways of the previous release keep working.
-- dialect: sqlite

-- epoch: the number of snapshots ever taken. newest_snapshot: the highest number that exists, or 0.
ALTER TABLE bucket ADD COLUMN epoch INTEGER NOT NULL DEFAULT 0;

ALTER TABLE bucket ADD COLUMN newest_snapshot INTEGER NOT NULL DEFAULT 0;

-- The bucket's epoch when the row was written.
ALTER TABLE obj_head ADD COLUMN born INTEGER NOT NULL DEFAULT 0;

-- The sum of the sizes in obj_held.
ALTER TABLE bucket_usage ADD COLUMN snapshot_bytes INTEGER NOT NULL DEFAULT 0;

-- locked_until_ms, expires_ms: 0 for none.
CREATE TABLE snapshot (
    bucket_id BLOB NOT NULL,
    number INTEGER NOT NULL,
    snapshot_id BLOB NOT NULL UNIQUE,
    name TEXT NOT NULL,
    created_ms INTEGER NOT NULL,
    locked_until_ms INTEGER NOT NULL,
    expires_ms INTEGER NOT NULL,
    origin TEXT NOT NULL,
    PRIMARY KEY (bucket_id, number)
) WITHOUT ROWID;

CREATE UNIQUE INDEX snapshot_by_name ON snapshot (bucket_id, name);

CREATE INDEX snapshot_by_expiry ON snapshot (expires_ms);

-- Former heads. held_id: the ref_id of the row in obj_version or obj_held that owns the data.
CREATE TABLE obj_past (
    bucket_id BLOB NOT NULL,
    key BLOB NOT NULL,
    died INTEGER NOT NULL,
    born INTEGER NOT NULL,
    held_id BLOB NOT NULL,
    seq INTEGER NOT NULL,
    version_id BLOB NOT NULL,
    ref_id BLOB NOT NULL,
    size INTEGER NOT NULL,
    etag TEXT NOT NULL,
    modified_ms INTEGER NOT NULL,
    owner TEXT NOT NULL,
    storage_class TEXT NOT NULL,
    checksum TEXT,
    part_count INTEGER NOT NULL,
    attributes TEXT,
    PRIMARY KEY (bucket_id, key, died)
) WITHOUT ROWID;

CREATE INDEX obj_past_by_death ON obj_past (bucket_id, died, key);

-- Versions that were removed from obj_version while a past row needed their data.
CREATE TABLE obj_held (
    bucket_id BLOB NOT NULL,
    key BLOB NOT NULL,
    ref_id BLOB NOT NULL,
    seq INTEGER NOT NULL,
    version_id BLOB NOT NULL,
    size INTEGER NOT NULL,
    etag TEXT NOT NULL,
    modified_ms INTEGER NOT NULL,
    owner TEXT NOT NULL,
    storage_class TEXT NOT NULL,
    checksum TEXT,
    part_count INTEGER NOT NULL,
    attributes TEXT,
    PRIMARY KEY (bucket_id, key, ref_id)
) WITHOUT ROWID;

-- dialect: mysql

ALTER TABLE bucket ADD COLUMN epoch BIGINT NOT NULL DEFAULT 0;

ALTER TABLE bucket ADD COLUMN newest_snapshot BIGINT NOT NULL DEFAULT 0;

ALTER TABLE obj_head ADD COLUMN born BIGINT NOT NULL DEFAULT 0;

ALTER TABLE bucket_usage ADD COLUMN snapshot_bytes BIGINT NOT NULL DEFAULT 0;

CREATE TABLE snapshot (
    bucket_id VARBINARY(16) NOT NULL,
    number BIGINT NOT NULL,
    snapshot_id VARBINARY(16) NOT NULL,
    name VARCHAR(255) NOT NULL,
    created_ms BIGINT NOT NULL,
    locked_until_ms BIGINT NOT NULL,
    expires_ms BIGINT NOT NULL,
    origin VARCHAR(255) NOT NULL,
    PRIMARY KEY (bucket_id, number),
    UNIQUE KEY snapshot_by_id (snapshot_id),
    UNIQUE KEY snapshot_by_name (bucket_id, name),
    KEY snapshot_by_expiry (expires_ms)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;

CREATE TABLE obj_past (
    bucket_id VARBINARY(16) NOT NULL,
    `key` VARBINARY(1024) NOT NULL,
    died BIGINT NOT NULL,
    born BIGINT NOT NULL,
    held_id VARBINARY(16) NOT NULL,
    seq BIGINT NOT NULL,
    version_id VARBINARY(16) NOT NULL,
    ref_id VARBINARY(16) NOT NULL,
    size BIGINT NOT NULL,
    etag VARCHAR(255) NOT NULL,
    modified_ms BIGINT NOT NULL,
    owner VARCHAR(255) NOT NULL,
    storage_class VARCHAR(64) NOT NULL,
    checksum VARCHAR(255),
    part_count INT NOT NULL,
    attributes MEDIUMTEXT,
    PRIMARY KEY (bucket_id, `key`, died),
    KEY obj_past_by_death (bucket_id, died, `key`)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;

CREATE TABLE obj_held (
    bucket_id VARBINARY(16) NOT NULL,
    `key` VARBINARY(1024) NOT NULL,
    ref_id VARBINARY(16) NOT NULL,
    seq BIGINT NOT NULL,
    version_id VARBINARY(16) NOT NULL,
    size BIGINT NOT NULL,
    etag VARCHAR(255) NOT NULL,
    modified_ms BIGINT NOT NULL,
    owner VARCHAR(255) NOT NULL,
    storage_class VARCHAR(64) NOT NULL,
    checksum VARCHAR(255),
    part_count INT NOT NULL,
    attributes MEDIUMTEXT,
    PRIMARY KEY (bucket_id, `key`, ref_id)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;

-- Names are compared with their trailing spaces, as in schema migration 4.
SET @exact = coalesce((SELECT max(collation_name) FROM information_schema.collations
    WHERE collation_name IN ('utf8mb4_nopad_bin', 'utf8mb4_0900_bin')), 'utf8mb4_bin');

SET @alter = replace('ALTER TABLE snapshot MODIFY name VARCHAR(255) CHARACTER SET utf8mb4 COLLATE ~ NOT NULL', '~', @exact);
PREPARE change_text FROM @alter;
EXECUTE change_text;
DEALLOCATE PREPARE change_text;
