-- Times are microseconds since the epoch.
CREATE TABLE search_state (
    version INTEGER NOT NULL,
    sequence INTEGER NOT NULL,
    compacted INTEGER NOT NULL
);
INSERT INTO search_state VALUES (1, 2, 0);

CREATE TABLE search_types (
    id INTEGER PRIMARY KEY,
    "group" TEXT NOT NULL,
    version TEXT NOT NULL,
    resource TEXT NOT NULL,
    UNIQUE ("group", version, resource)
);

CREATE TABLE search_streams (
    cluster TEXT NOT NULL,
    type INTEGER NOT NULL,
    resource_version TEXT NOT NULL DEFAULT '',
    fingerprint TEXT NOT NULL DEFAULT '',
    PRIMARY KEY (cluster, type)
) WITHOUT ROWID;

-- The JSON comes last, so that reading the other columns never follows an overflow page.
CREATE TABLE search_objects (
    id INTEGER PRIMARY KEY,
    type INTEGER NOT NULL,
    cluster TEXT NOT NULL,
    namespace TEXT NOT NULL,
    name TEXT NOT NULL,
    sequence INTEGER NOT NULL,
    digest INTEGER NOT NULL,
    kind TEXT NOT NULL,
    uid TEXT,
    owner_uid TEXT,
    resource_version TEXT NOT NULL,
    created_at INTEGER,
    deleted_at INTEGER,
    synced_at INTEGER NOT NULL,
    labels BLOB NOT NULL, -- eight bytes for each label's term
    images TEXT,
    searchable TEXT,
    object TEXT NOT NULL
);
CREATE UNIQUE INDEX search_objects_key ON search_objects (type, cluster, namespace, name);
CREATE INDEX search_objects_sequence ON search_objects (sequence);
CREATE INDEX search_objects_uid ON search_objects (cluster, uid) WHERE uid IS NOT NULL;
CREATE INDEX search_objects_owner_uid ON search_objects (cluster, owner_uid) WHERE owner_uid IS NOT NULL;

-- A term is the hash of a label, or of an object's whole column `images`.
CREATE TABLE search_postings (
    term INTEGER NOT NULL,
    cluster TEXT NOT NULL,
    namespace TEXT NOT NULL,
    name TEXT NOT NULL,
    type INTEGER NOT NULL,
    object INTEGER NOT NULL,
    PRIMARY KEY (term, cluster, namespace, name, type)
) WITHOUT ROWID;

-- The distinct values of `images`: a glob is matched against these instead of every object.
CREATE TABLE search_images (
    term INTEGER PRIMARY KEY,
    images TEXT NOT NULL
);

-- The version that change `previous` wrote and change `sequence` replaced or deleted.
CREATE TABLE search_journal (
    sequence INTEGER PRIMARY KEY,
    previous INTEGER NOT NULL,
    type INTEGER NOT NULL,
    cluster TEXT NOT NULL,
    object TEXT NOT NULL
);
CREATE INDEX search_journal_previous ON search_journal (previous);

CREATE VIEW search_resources AS
SELECT o.sequence AS id, t."group", t.version, t.resource, o.kind, o.cluster, o.namespace, o.name,
    coalesce(o.owner_uid, '') AS owner_uid, coalesce(o.uid, '') AS uid, o.resource_version,
    coalesce(o.searchable, o.object) AS object, NULL AS events, NULL AS event_resource_versions,
    datetime(o.created_at / 1000000, 'unixepoch') AS created_at,
    datetime(o.synced_at / 1000000, 'unixepoch') AS synced_at,
    datetime(o.deleted_at / 1000000, 'unixepoch') AS deleted_at
FROM search_objects o JOIN search_types t ON t.id = o.type;

-- Clusterpedia's own table of this name is left alone.
CREATE VIEW IF NOT EXISTS resources AS SELECT * FROM search_resources;
