-- `backfill` is the id after which objects still lack their derived columns and their summary; NULL if none does.
ALTER TABLE search_state ADD COLUMN backfill INTEGER;
UPDATE search_state SET version = 2, backfill = 0;

ALTER TABLE search_objects ADD COLUMN status TEXT;
ALTER TABLE search_objects ADD COLUMN unhealthy INTEGER NOT NULL DEFAULT 0;

-- The distinct combinations of these columns of `search_objects`. Each object has one posting under the term of its
-- combination, so filters and counts on them read this table and the postings instead of every object.
CREATE TABLE search_summaries (
    term INTEGER PRIMARY KEY,
    type INTEGER NOT NULL,
    kind TEXT NOT NULL,
    unhealthy INTEGER NOT NULL,
    status TEXT,
    images TEXT
);
DELETE FROM search_postings WHERE term IN (SELECT term FROM search_images);
DROP TABLE search_images;

-- The history of a stream under one set of rules, which are empty once it has ended.
CREATE TABLE search_history_streams (
    id INTEGER PRIMARY KEY,
    cluster TEXT NOT NULL,
    type INTEGER NOT NULL,
    rules TEXT NOT NULL,
    started_at INTEGER NOT NULL,
    seen_at INTEGER NOT NULL
);
CREATE INDEX search_history_streams_cluster ON search_history_streams (cluster);

-- The size and the retention of each class of changes: content, status and Events.
CREATE TABLE search_history_classes (
    class INTEGER PRIMARY KEY,
    bytes INTEGER NOT NULL,
    trimmed_at INTEGER NOT NULL,
    clock INTEGER NOT NULL
);
INSERT INTO search_history_classes VALUES (0, 0, 0, 0), (1, 0, 0, 0), (2, 0, 0, 0);

-- An object that does not exist before or after the change is an empty text.
CREATE TABLE search_history (
    sequence INTEGER PRIMARY KEY,
    stream INTEGER NOT NULL,
    class INTEGER NOT NULL,
    noticed_at INTEGER NOT NULL,
    earliest_at INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    action TEXT NOT NULL,
    namespace TEXT NOT NULL,
    name TEXT NOT NULL,
    old_object TEXT NOT NULL,
    new_object TEXT NOT NULL
);
CREATE INDEX search_history_time ON search_history (noticed_at, sequence, class, stream, earliest_at);
CREATE INDEX search_history_class ON search_history (class, noticed_at, sequence, stream, earliest_at, bytes);
