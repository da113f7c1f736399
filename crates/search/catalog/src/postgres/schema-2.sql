-- `backfill` is the sequence number after which objects still lack their derived columns; NULL if none does. Writers
-- of older releases stop when they see the new version.
ALTER TABLE search_state ADD COLUMN backfill bigint;
UPDATE search_state SET version = 2, backfill = 0;

-- From here on `labels` also holds a term for each word of the status.
ALTER TABLE search_objects ADD COLUMN status text COLLATE "C", ADD COLUMN unhealthy boolean NOT NULL DEFAULT false;
ALTER TABLE search_objects ALTER unhealthy DROP DEFAULT;
CREATE INDEX search_objects_unhealthy ON search_objects (cluster, namespace, name, type) WHERE unhealthy;

-- The history of a stream under one set of rules, which are empty once it has ended.
CREATE TABLE search_history_streams (
    id bigint PRIMARY KEY,
    cluster text COLLATE "C" NOT NULL,
    type bigint NOT NULL,
    rules text COLLATE "C" NOT NULL,
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL
);
CREATE INDEX search_history_streams_cluster ON search_history_streams (cluster);

-- The size and the retention of each class of changes: content, status and Events.
CREATE TABLE search_history_classes (
    class bigint PRIMARY KEY,
    bytes bigint NOT NULL,
    trimmed_at bigint NOT NULL,
    clock bigint NOT NULL
);
INSERT INTO search_history_classes VALUES (0, 0, 0, 0), (1, 0, 0, 0), (2, 0, 0, 0);

-- An object that does not exist before or after the change is an empty text.
CREATE TABLE search_history (
    sequence bigint PRIMARY KEY,
    stream bigint NOT NULL,
    class bigint NOT NULL,
    noticed_at bigint NOT NULL,
    earliest_at bigint NOT NULL,
    bytes bigint NOT NULL,
    action text COLLATE "C" NOT NULL,
    namespace text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    old_object text COLLATE "C" NOT NULL,
    new_object text COLLATE "C" NOT NULL
);
CREATE INDEX search_history_time ON search_history (noticed_at, sequence, class, stream, earliest_at);
CREATE INDEX search_history_class ON search_history (class, noticed_at, sequence, stream, earliest_at, bytes);
