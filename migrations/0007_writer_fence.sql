-- The fence that keeps all transactions of a Galera cluster on one member.
-- dialect: sqlite

-- SQLite has one writer and needs no fence.
SELECT 1;

-- dialect: mysql

-- `writer`: the wsrep_node_incoming_address of that member, the same in all rows. Every transaction updates one row, and a
-- takeover updates all. Gateways create the rows; without Galera the table stays empty.
CREATE TABLE writer_fence (
    slot INT NOT NULL,
    writer VARCHAR(300) NOT NULL,
    fenced_changes BIGINT NOT NULL,
    PRIMARY KEY (slot)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
