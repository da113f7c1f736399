-- Times are microseconds since the epoch. Texts sort by their bytes, as on SQLite.

-- A writer locks this row until it commits, so sequence numbers follow commit order.
CREATE TABLE search_state (
    version bigint NOT NULL,
    sequence bigint NOT NULL,
    compacted bigint NOT NULL
);
INSERT INTO search_state VALUES (1, 2, 0);

CREATE TABLE search_types (
    id bigint PRIMARY KEY,
    "group" text COLLATE "C" NOT NULL,
    version text COLLATE "C" NOT NULL,
    resource text COLLATE "C" NOT NULL,
    UNIQUE ("group", version, resource)
);

CREATE TABLE search_streams (
    cluster text COLLATE "C" NOT NULL,
    type bigint NOT NULL,
    resource_version bytea NOT NULL DEFAULT '',
    fingerprint bytea NOT NULL DEFAULT '',
    PRIMARY KEY (cluster, type)
);

-- The JSON is text: it comes back as it was written, and a write does not parse it. Rows that fit a page are not
-- compressed.
CREATE TABLE search_objects (
    sequence bigint PRIMARY KEY,
    type bigint NOT NULL,
    digest bigint NOT NULL,
    created_at bigint,
    deleted_at bigint,
    synced_at bigint NOT NULL,
    cluster text COLLATE "C" NOT NULL,
    namespace text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    kind text COLLATE "C" NOT NULL,
    uid text COLLATE "C",
    owner_uid text COLLATE "C",
    resource_version text COLLATE "C" NOT NULL,
    labels bigint[] NOT NULL,
    images text COLLATE "C",
    searchable text COLLATE "C",
    object text COLLATE "C" NOT NULL
) WITH (toast_tuple_target = 8160);
ALTER TABLE search_objects ALTER object SET STATISTICS 0, ALTER searchable SET STATISTICS 0;
CREATE UNIQUE INDEX search_objects_key ON search_objects (type, cluster, namespace, name);
CREATE INDEX search_objects_order ON search_objects (cluster, namespace, name, type);
CREATE INDEX search_objects_uid ON search_objects (uid) WHERE uid IS NOT NULL;
CREATE INDEX search_objects_owner_uid ON search_objects (owner_uid) WHERE owner_uid IS NOT NULL;
CREATE INDEX search_objects_labels ON search_objects USING gin (labels);

-- The version that change `previous` wrote and change `sequence` replaced or deleted.
CREATE TABLE search_journal (
    sequence bigint PRIMARY KEY,
    previous bigint NOT NULL,
    type bigint NOT NULL,
    cluster text COLLATE "C" NOT NULL,
    object text COLLATE "C" NOT NULL
) WITH (toast_tuple_target = 8160);
CREATE INDEX search_journal_previous ON search_journal (previous);

CREATE VIEW search_resources AS
SELECT o.sequence AS id, t."group", t.version, t.resource, o.kind, o.cluster, o.namespace, o.name,
    coalesce(o.owner_uid, '') AS owner_uid, coalesce(o.uid, '') AS uid, o.resource_version,
    coalesce(o.searchable, o.object)::jsonb AS object, NULL::jsonb AS events, NULL::jsonb AS event_resource_versions,
    to_timestamp(o.created_at / 1e6) AS created_at,
    to_timestamp(o.synced_at / 1e6) AS synced_at,
    to_timestamp(o.deleted_at / 1e6) AS deleted_at
FROM search_objects o JOIN search_types t ON t.id = o.type;

-- Clusterpedia's own table of this name is left alone.
DO $$ BEGIN
    IF to_regclass('resources') IS NULL THEN
        CREATE VIEW resources AS SELECT * FROM search_resources;
    END IF;
END $$;
