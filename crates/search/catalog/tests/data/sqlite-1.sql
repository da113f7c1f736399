-- A dump of a database with schema version 1. Never regenerate it: every later release must open it.
PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE search_state (
    version INTEGER NOT NULL,
    sequence INTEGER NOT NULL,
    compacted INTEGER NOT NULL
);
INSERT INTO search_state VALUES(1,6,0);
CREATE TABLE search_types (
    id INTEGER PRIMARY KEY,
    "group" TEXT NOT NULL,
    version TEXT NOT NULL,
    resource TEXT NOT NULL,
    UNIQUE ("group", version, resource)
);
INSERT INTO search_types VALUES(1,'','v1','pods');
CREATE TABLE search_streams (
    cluster TEXT NOT NULL,
    type INTEGER NOT NULL,
    resource_version TEXT NOT NULL DEFAULT '',
    fingerprint TEXT NOT NULL DEFAULT '',
    PRIMARY KEY (cluster, type)
) WITHOUT ROWID;
INSERT INTO search_streams VALUES('a',1,'7','f');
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
INSERT INTO search_objects VALUES(1,1,'a','ns','web',5,-7506054598582394422,'Pod','web','owner','7',1646352000000000,NULL,1798264061293668,X'f648e1b71f2c39e2','nginx:1.27',NULL,'{"metadata":{"creationTimestamp":"2022-03-04T00:00:00Z","labels":{"app":"web"},"name":"web","namespace":"ns","ownerReferences":[{"controller":true,"uid":"owner"}],"resourceVersion":"7","uid":"web"},"spec":{"containers":[{"image":"nginx:1.27"}]}}');
CREATE TABLE search_postings (
    term INTEGER NOT NULL,
    cluster TEXT NOT NULL,
    namespace TEXT NOT NULL,
    name TEXT NOT NULL,
    type INTEGER NOT NULL,
    object INTEGER NOT NULL,
    PRIMARY KEY (term, cluster, namespace, name, type)
) WITHOUT ROWID;
INSERT INTO search_postings VALUES(-3655632365182608639,'a','ns','web',1,1);
INSERT INTO search_postings VALUES(-700061565437855262,'a','ns','web',1,1);
CREATE TABLE search_images (
    term INTEGER PRIMARY KEY,
    images TEXT NOT NULL
);
INSERT INTO search_images VALUES(-3655632365182608639,'nginx:1.27');
CREATE TABLE search_journal (
    sequence INTEGER PRIMARY KEY,
    previous INTEGER NOT NULL,
    type INTEGER NOT NULL,
    cluster TEXT NOT NULL,
    object TEXT NOT NULL
);
INSERT INTO search_journal VALUES(5,3,1,'a','{"metadata":{"creationTimestamp":"2022-03-04T00:00:00Z","labels":{"app":"web"},"name":"web","namespace":"ns","ownerReferences":[{"controller":true,"uid":"owner"}],"resourceVersion":"5","uid":"web"},"spec":{"containers":[{"image":"nginx:1.27"}]}}');
INSERT INTO search_journal VALUES(6,4,1,'a','{"metadata":{"creationTimestamp":"2022-03-04T00:00:00Z","labels":{"app":"web"},"name":"gone","namespace":"ns","ownerReferences":[{"controller":true,"uid":"owner"}],"resourceVersion":"6","uid":"gone"},"spec":{"containers":[{"image":"nginx:1.27"}]}}');
CREATE UNIQUE INDEX search_objects_key ON search_objects (type, cluster, namespace, name);
CREATE INDEX search_objects_sequence ON search_objects (sequence);
CREATE INDEX search_objects_uid ON search_objects (cluster, uid) WHERE uid IS NOT NULL;
CREATE INDEX search_objects_owner_uid ON search_objects (cluster, owner_uid) WHERE owner_uid IS NOT NULL;
CREATE INDEX search_journal_previous ON search_journal (previous);
CREATE VIEW search_resources AS
SELECT o.sequence AS id, t."group", t.version, t.resource, o.kind, o.cluster, o.namespace, o.name,
    coalesce(o.owner_uid, '') AS owner_uid, coalesce(o.uid, '') AS uid, o.resource_version,
    coalesce(o.searchable, o.object) AS object, NULL AS events, NULL AS event_resource_versions,
    datetime(o.created_at / 1000000, 'unixepoch') AS created_at,
    datetime(o.synced_at / 1000000, 'unixepoch') AS synced_at,
    datetime(o.deleted_at / 1000000, 'unixepoch') AS deleted_at
FROM search_objects o JOIN search_types t ON t.id = o.type;
CREATE VIEW resources AS SELECT * FROM search_resources;
COMMIT;
