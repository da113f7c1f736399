-- What `tombolo up` of commit b59c033f stored of one cluster. Never regenerate it: every later release must open it.
CREATE TABLE public.search_objects (
    sequence bigint NOT NULL,
    type bigint NOT NULL,
    digest bigint NOT NULL,
    created_at bigint,
    deleted_at bigint,
    synced_at bigint NOT NULL,
    cluster text NOT NULL COLLATE pg_catalog."C",
    namespace text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    kind text NOT NULL COLLATE pg_catalog."C",
    uid text COLLATE pg_catalog."C",
    owner_uid text COLLATE pg_catalog."C",
    resource_version text NOT NULL COLLATE pg_catalog."C",
    labels bigint[] NOT NULL,
    images text COLLATE pg_catalog."C",
    searchable text COLLATE pg_catalog."C",
    object text NOT NULL COLLATE pg_catalog."C"
)
WITH (toast_tuple_target='8160');
ALTER TABLE ONLY public.search_objects ALTER COLUMN searchable SET STATISTICS 0;
ALTER TABLE ONLY public.search_objects ALTER COLUMN object SET STATISTICS 0;
CREATE TABLE public.search_types (
    id bigint NOT NULL,
    "group" text NOT NULL COLLATE pg_catalog."C",
    version text NOT NULL COLLATE pg_catalog."C",
    resource text NOT NULL COLLATE pg_catalog."C"
);
CREATE VIEW public.search_resources AS
 SELECT o.sequence AS id,
    t."group",
    t.version,
    t.resource,
    o.kind,
    o.cluster,
    o.namespace,
    o.name,
    COALESCE(o.owner_uid, ''::text) AS owner_uid,
    COALESCE(o.uid, ''::text) AS uid,
    o.resource_version,
    (COALESCE(o.searchable, o.object))::jsonb AS object,
    NULL::jsonb AS events,
    NULL::jsonb AS event_resource_versions,
    to_timestamp((((o.created_at)::numeric / '1000000'::numeric))::double precision) AS created_at,
    to_timestamp((((o.synced_at)::numeric / '1000000'::numeric))::double precision) AS synced_at,
    to_timestamp((((o.deleted_at)::numeric / '1000000'::numeric))::double precision) AS deleted_at
   FROM (public.search_objects o
     JOIN public.search_types t ON ((t.id = o.type)));
CREATE VIEW public.resources AS
 SELECT search_resources.id,
    search_resources."group",
    search_resources.version,
    search_resources.resource,
    search_resources.kind,
    search_resources.cluster,
    search_resources.namespace,
    search_resources.name,
    search_resources.owner_uid,
    search_resources.uid,
    search_resources.resource_version,
    search_resources.object,
    search_resources.events,
    search_resources.event_resource_versions,
    search_resources.created_at,
    search_resources.synced_at,
    search_resources.deleted_at
   FROM public.search_resources;
CREATE TABLE public.search_journal (
    sequence bigint NOT NULL,
    previous bigint NOT NULL,
    type bigint NOT NULL,
    cluster text NOT NULL COLLATE pg_catalog."C",
    object text NOT NULL COLLATE pg_catalog."C"
)
WITH (toast_tuple_target='8160');
CREATE TABLE public.search_state (
    version bigint NOT NULL,
    sequence bigint NOT NULL,
    compacted bigint NOT NULL
);
CREATE TABLE public.search_streams (
    cluster text NOT NULL COLLATE pg_catalog."C",
    type bigint NOT NULL,
    resource_version bytea DEFAULT '\x'::bytea NOT NULL,
    fingerprint bytea DEFAULT '\x'::bytea NOT NULL
);
INSERT INTO public.search_objects VALUES (1798357157022955, 1, 8857894724421442100, NULL, NULL, 1798357158000027, 'a', 'ns', 'config', 'ConfigMap', 'config', NULL, '7', '{}', NULL, NULL, '{"apiVersion":"v1","data":{"a":"b"},"kind":"ConfigMap","metadata":{"annotations":{"shadow.clusterpedia.io/cluster-name":"a"},"name":"config","namespace":"ns","resourceVersion":"7","uid":"config"}}');
INSERT INTO public.search_objects VALUES (1798357157022956, 2, 5779894756037991896, NULL, NULL, 1798357158019414, 'a', '', 'node', 'Node', 'node', NULL, '6', '{}', NULL, NULL, '{"apiVersion":"v1","kind":"Node","metadata":{"annotations":{"shadow.clusterpedia.io/cluster-name":"a"},"name":"node","resourceVersion":"6","uid":"node"},"spec":{"unschedulable":true},"status":{"conditions":[{"status":"False","type":"Ready"}]}}');
INSERT INTO public.search_objects VALUES (1798357157022957, 3, 9065117304475918771, NULL, NULL, 1798357158083971, 'a', 'ns', 'web', 'Pod', 'web', NULL, '5', '{-700061565437855262}', 'docker.io/library/nginx:latest
nginx', NULL, '{"apiVersion":"v1","kind":"Pod","metadata":{"annotations":{"shadow.clusterpedia.io/cluster-name":"a"},"labels":{"app":"web"},"name":"web","namespace":"ns","resourceVersion":"5","uid":"web"},"spec":{"containers":[{"image":"nginx","name":"c"},{"image":"docker.io/library/nginx:latest","name":"c"}]},"status":{"phase":"Running"}}');
INSERT INTO public.search_objects VALUES (1798357157022958, 3, 250161369206503619, NULL, NULL, 1798357158083971, 'a', 'ns', 'crash', 'Pod', 'crash', NULL, '5', '{-700061565437855262}', 'corp.io/api:2
nginx', NULL, '{"apiVersion":"v1","kind":"Pod","metadata":{"annotations":{"shadow.clusterpedia.io/cluster-name":"a"},"labels":{"app":"web"},"name":"crash","namespace":"ns","resourceVersion":"5","uid":"crash"},"spec":{"containers":[{"image":"nginx","name":"c"},{"image":"corp.io/api:2","name":"c"}]},"status":{"initContainerStatuses":[{"state":{"waiting":{"reason":"CrashLoopBackOff"}}}],"phase":"Pending"}}');
INSERT INTO public.search_objects VALUES (1798357157022959, 3, 4753380519557982793, NULL, NULL, 1798357158083971, 'a', 'ns', 'evicted', 'Pod', 'evicted', NULL, '5', '{-700061565437855262}', 'corp.io/api:2', NULL, '{"apiVersion":"v1","kind":"Pod","metadata":{"annotations":{"shadow.clusterpedia.io/cluster-name":"a"},"labels":{"app":"web"},"name":"evicted","namespace":"ns","resourceVersion":"5","uid":"evicted"},"spec":{"containers":[{"image":"corp.io/api:2","name":"c"}]},"status":{"phase":"Failed","reason":"Evicted"}}');
INSERT INTO public.search_state VALUES (1, 1798357157022959, 1798357157022954);
INSERT INTO public.search_streams VALUES ('a', 1, '\x37', '\x223239373836383041383139454442464338373142373341373834453437454634413045303537303842363541384236464241353338303844453230363233303922');
INSERT INTO public.search_streams VALUES ('a', 2, '\x37', '\x223239373836383041383139454442464338373142373341373834453437454634413045303537303842363541384236464241353338303844453230363233303922');
INSERT INTO public.search_streams VALUES ('a', 3, '\x37', '\x223239373836383041383139454442464338373142373341373834453437454634413045303537303842363541384236464241353338303844453230363233303922');
INSERT INTO public.search_types VALUES (1, '', 'v1', 'configmaps');
INSERT INTO public.search_types VALUES (2, '', 'v1', 'nodes');
INSERT INTO public.search_types VALUES (3, '', 'v1', 'pods');
ALTER TABLE ONLY public.search_journal
    ADD CONSTRAINT search_journal_pkey PRIMARY KEY (sequence);
ALTER TABLE ONLY public.search_objects
    ADD CONSTRAINT search_objects_pkey PRIMARY KEY (sequence);
ALTER TABLE ONLY public.search_streams
    ADD CONSTRAINT search_streams_pkey PRIMARY KEY (cluster, type);
ALTER TABLE ONLY public.search_types
    ADD CONSTRAINT search_types_group_version_resource_key UNIQUE ("group", version, resource);
ALTER TABLE ONLY public.search_types
    ADD CONSTRAINT search_types_pkey PRIMARY KEY (id);
CREATE INDEX search_journal_previous ON public.search_journal USING btree (previous);
CREATE UNIQUE INDEX search_objects_key ON public.search_objects USING btree (type, cluster, namespace, name);
CREATE INDEX search_objects_labels ON public.search_objects USING gin (labels);
CREATE INDEX search_objects_order ON public.search_objects USING btree (cluster, namespace, name, type);
CREATE INDEX search_objects_owner_uid ON public.search_objects USING btree (owner_uid) WHERE (owner_uid IS NOT NULL);
CREATE INDEX search_objects_uid ON public.search_objects USING btree (uid) WHERE (uid IS NOT NULL);
