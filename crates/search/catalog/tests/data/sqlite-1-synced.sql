-- What `tombolo up` of commit b59c033f stored of one cluster. Never regenerate it: every later release must open it.
BEGIN TRANSACTION;
CREATE TABLE search_images (
    term INTEGER PRIMARY KEY,
    images TEXT NOT NULL
);
INSERT INTO "search_images" VALUES(2078038139132297200,'corp.io/api:2
nginx');
INSERT INTO "search_images" VALUES(2609357550344801104,'corp.io/api:2');
INSERT INTO "search_images" VALUES(5323525563975532098,'docker.io/library/nginx:latest
nginx');
CREATE TABLE search_journal (
    sequence INTEGER PRIMARY KEY,
    previous INTEGER NOT NULL,
    type INTEGER NOT NULL,
    cluster TEXT NOT NULL,
    object TEXT NOT NULL
);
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
INSERT INTO "search_objects" VALUES(1,1,'a','ns','web',1798357151720478,9065117304475918771,'Pod','web',NULL,'5',NULL,NULL,1798357153227686,X'F648E1B71F2C39E2','docker.io/library/nginx:latest
nginx',NULL,'{"apiVersion":"v1","kind":"Pod","metadata":{"annotations":{"shadow.clusterpedia.io/cluster-name":"a"},"labels":{"app":"web"},"name":"web","namespace":"ns","resourceVersion":"5","uid":"web"},"spec":{"containers":[{"image":"nginx","name":"c"},{"image":"docker.io/library/nginx:latest","name":"c"}]},"status":{"phase":"Running"}}');
INSERT INTO "search_objects" VALUES(2,1,'a','ns','crash',1798357151720479,250161369206503619,'Pod','crash',NULL,'5',NULL,NULL,1798357153227686,X'F648E1B71F2C39E2','corp.io/api:2
nginx',NULL,'{"apiVersion":"v1","kind":"Pod","metadata":{"annotations":{"shadow.clusterpedia.io/cluster-name":"a"},"labels":{"app":"web"},"name":"crash","namespace":"ns","resourceVersion":"5","uid":"crash"},"spec":{"containers":[{"image":"nginx","name":"c"},{"image":"corp.io/api:2","name":"c"}]},"status":{"initContainerStatuses":[{"state":{"waiting":{"reason":"CrashLoopBackOff"}}}],"phase":"Pending"}}');
INSERT INTO "search_objects" VALUES(3,1,'a','ns','evicted',1798357151720480,4753380519557982793,'Pod','evicted',NULL,'5',NULL,NULL,1798357153227686,X'F648E1B71F2C39E2','corp.io/api:2',NULL,'{"apiVersion":"v1","kind":"Pod","metadata":{"annotations":{"shadow.clusterpedia.io/cluster-name":"a"},"labels":{"app":"web"},"name":"evicted","namespace":"ns","resourceVersion":"5","uid":"evicted"},"spec":{"containers":[{"image":"corp.io/api:2","name":"c"}]},"status":{"phase":"Failed","reason":"Evicted"}}');
INSERT INTO "search_objects" VALUES(4,2,'a','ns','config',1798357151720481,8857894724421442100,'ConfigMap','config',NULL,'7',NULL,NULL,1798357153231991,X'',NULL,NULL,'{"apiVersion":"v1","data":{"a":"b"},"kind":"ConfigMap","metadata":{"annotations":{"shadow.clusterpedia.io/cluster-name":"a"},"name":"config","namespace":"ns","resourceVersion":"7","uid":"config"}}');
INSERT INTO "search_objects" VALUES(5,3,'a','','node',1798357151720482,5779894756037991896,'Node','node',NULL,'6',NULL,NULL,1798357153291364,X'',NULL,NULL,'{"apiVersion":"v1","kind":"Node","metadata":{"annotations":{"shadow.clusterpedia.io/cluster-name":"a"},"name":"node","resourceVersion":"6","uid":"node"},"spec":{"unschedulable":true},"status":{"conditions":[{"status":"False","type":"Ready"}]}}');
CREATE TABLE search_postings (
    term INTEGER NOT NULL,
    cluster TEXT NOT NULL,
    namespace TEXT NOT NULL,
    name TEXT NOT NULL,
    type INTEGER NOT NULL,
    object INTEGER NOT NULL,
    PRIMARY KEY (term, cluster, namespace, name, type)
) WITHOUT ROWID;
INSERT INTO "search_postings" VALUES(-700061565437855262,'a','ns','crash',1,2);
INSERT INTO "search_postings" VALUES(-700061565437855262,'a','ns','evicted',1,3);
INSERT INTO "search_postings" VALUES(-700061565437855262,'a','ns','web',1,1);
INSERT INTO "search_postings" VALUES(2078038139132297200,'a','ns','crash',1,2);
INSERT INTO "search_postings" VALUES(2609357550344801104,'a','ns','evicted',1,3);
INSERT INTO "search_postings" VALUES(5323525563975532098,'a','ns','web',1,1);
CREATE TABLE search_state (
    version INTEGER NOT NULL,
    sequence INTEGER NOT NULL,
    compacted INTEGER NOT NULL
);
INSERT INTO "search_state" VALUES(1,1798357151720482,1798357151720477);
CREATE TABLE search_streams (
    cluster TEXT NOT NULL,
    type INTEGER NOT NULL,
    resource_version TEXT NOT NULL DEFAULT '',
    fingerprint TEXT NOT NULL DEFAULT '',
    PRIMARY KEY (cluster, type)
) WITHOUT ROWID;
INSERT INTO "search_streams" VALUES('a',1,'7','"2978680A819EDBFC871B73A784E47EF4A0E05708B65A8B6FBA53808DE2062309"');
INSERT INTO "search_streams" VALUES('a',2,'7','"2978680A819EDBFC871B73A784E47EF4A0E05708B65A8B6FBA53808DE2062309"');
INSERT INTO "search_streams" VALUES('a',3,'7','"2978680A819EDBFC871B73A784E47EF4A0E05708B65A8B6FBA53808DE2062309"');
CREATE TABLE search_types (
    id INTEGER PRIMARY KEY,
    "group" TEXT NOT NULL,
    version TEXT NOT NULL,
    resource TEXT NOT NULL,
    UNIQUE ("group", version, resource)
);
INSERT INTO "search_types" VALUES(1,'','v1','pods');
INSERT INTO "search_types" VALUES(2,'','v1','configmaps');
INSERT INTO "search_types" VALUES(3,'','v1','nodes');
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
