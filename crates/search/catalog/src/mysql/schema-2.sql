-- Times are microseconds since the epoch. Texts are binary, and keys are indexed whole: three fit the 3,072 bytes that
-- the row format DYNAMIC allows.

-- A writer locks the one row until it commits, so sequence numbers follow commit order.
CREATE TABLE search_state (
    id bigint PRIMARY KEY,
    version bigint NOT NULL,
    sequence bigint NOT NULL,
    compacted bigint NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;

CREATE TABLE search_types (
    id bigint PRIMARY KEY,
    "group" varbinary(800) NOT NULL,
    version varbinary(800) NOT NULL,
    resource varbinary(800) NOT NULL,
    UNIQUE ("group", version, resource)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;

CREATE TABLE search_streams (
    cluster varbinary(800) NOT NULL,
    type bigint NOT NULL,
    resource_version longblob NOT NULL,
    fingerprint longblob NOT NULL,
    PRIMARY KEY (cluster, type)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;

CREATE TABLE search_objects (
    sequence bigint PRIMARY KEY,
    type bigint NOT NULL,
    digest bigint NOT NULL,
    created_at bigint,
    deleted_at bigint,
    synced_at bigint NOT NULL,
    unhealthy boolean NOT NULL,
    cluster varbinary(800) NOT NULL,
    namespace varbinary(800) NOT NULL,
    name varbinary(800) NOT NULL,
    kind longblob NOT NULL,
    uid varbinary(800),
    owner_uid varbinary(800),
    resource_version longblob NOT NULL,
    status longblob,
    images longblob,
    searchable longblob,
    object longblob NOT NULL,
    UNIQUE search_objects_key (type, cluster, namespace, name),
    INDEX search_objects_order (cluster, namespace, name, type),
    INDEX search_objects_uid (uid),
    INDEX search_objects_owner_uid (owner_uid),
    INDEX search_objects_unhealthy (unhealthy)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;

-- The terms of each object's labels and of the words of its status.
CREATE TABLE search_terms (
    term bigint NOT NULL,
    sequence bigint NOT NULL,
    PRIMARY KEY (sequence, term),
    INDEX search_terms_term (term)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;

-- The version that change `previous` wrote and change `sequence` replaced or deleted.
CREATE TABLE search_journal (
    sequence bigint PRIMARY KEY,
    previous bigint NOT NULL,
    type bigint NOT NULL,
    cluster varbinary(800) NOT NULL,
    object longblob NOT NULL,
    INDEX search_journal_previous (previous)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;

-- The history of a stream under one set of rules, which are empty once it has ended.
CREATE TABLE search_history_streams (
    id bigint PRIMARY KEY,
    cluster varbinary(800) NOT NULL,
    type bigint NOT NULL,
    rules longblob NOT NULL,
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL,
    INDEX search_history_streams_cluster (cluster)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;

-- The size and the retention of each class of changes: content, status and Events.
CREATE TABLE search_history_classes (
    class bigint PRIMARY KEY,
    bytes bigint NOT NULL,
    trimmed_at bigint NOT NULL,
    clock bigint NOT NULL
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;
INSERT IGNORE search_history_classes VALUES (0, 0, 0, 0), (1, 0, 0, 0), (2, 0, 0, 0);

-- An object that does not exist before or after the change is an empty text.
CREATE TABLE search_history (
    sequence bigint PRIMARY KEY,
    stream bigint NOT NULL,
    class bigint NOT NULL,
    noticed_at bigint NOT NULL,
    earliest_at bigint NOT NULL,
    bytes bigint NOT NULL,
    action varbinary(32) NOT NULL,
    namespace varbinary(800) NOT NULL,
    name varbinary(800) NOT NULL,
    old_object longblob NOT NULL,
    new_object longblob NOT NULL,
    INDEX search_history_time (noticed_at, sequence, class, stream, earliest_at),
    INDEX search_history_class (class, noticed_at, sequence, stream, earliest_at, bytes)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;

CREATE SQL SECURITY INVOKER VIEW search_resources AS
SELECT o.sequence AS id, convert(t."group" USING utf8mb4) AS "group", convert(t.version USING utf8mb4) AS version,
    convert(t.resource USING utf8mb4) AS resource, convert(o.kind USING utf8mb4) AS kind,
    convert(o.cluster USING utf8mb4) AS cluster, convert(o.namespace USING utf8mb4) AS namespace,
    convert(o.name USING utf8mb4) AS name, convert(coalesce(o.owner_uid, '') USING utf8mb4) AS owner_uid,
    convert(coalesce(o.uid, '') USING utf8mb4) AS uid, convert(o.resource_version USING utf8mb4) AS resource_version,
    convert(o.object USING utf8mb4) AS object, NULL AS events, NULL AS event_resource_versions,
    TIMESTAMP '1970-01-01 00:00:00' + INTERVAL o.created_at MICROSECOND AS created_at,
    TIMESTAMP '1970-01-01 00:00:00' + INTERVAL o.synced_at MICROSECOND AS synced_at,
    TIMESTAMP '1970-01-01 00:00:00' + INTERVAL o.deleted_at MICROSECOND AS deleted_at
FROM search_objects o JOIN search_types t ON t.id = o.type;

-- Like every statement here it is skipped if the name is taken, as by Clusterpedia's own table.
CREATE SQL SECURITY INVOKER VIEW resources AS SELECT * FROM search_resources;
