-- A dump of a database with schema version 1. Never regenerate it: every later release must open it.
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
INSERT INTO public.search_journal VALUES (6, 4, 1, 'a', '{"metadata":{"creationTimestamp":"2022-03-04T00:00:00Z","labels":{"app":"web"},"name":"gone","namespace":"ns","ownerReferences":[{"controller":true,"uid":"owner"}],"resourceVersion":"6","uid":"gone"},"spec":{"containers":[{"image":"nginx:1.27"}]}}');
INSERT INTO public.search_journal VALUES (5, 3, 1, 'a', '{"metadata":{"creationTimestamp":"2022-03-04T00:00:00Z","labels":{"app":"web"},"name":"web","namespace":"ns","ownerReferences":[{"controller":true,"uid":"owner"}],"resourceVersion":"5","uid":"web"},"spec":{"containers":[{"image":"nginx:1.27"}]}}');
INSERT INTO public.search_objects VALUES (5, 1, -7506054598582394422, 1646352000000000, NULL, 1798264061254843, 'a', 'ns', 'web', 'Pod', 'web', 'owner', '7', '{-700061565437855262}', 'nginx:1.27', NULL, '{"metadata":{"creationTimestamp":"2022-03-04T00:00:00Z","labels":{"app":"web"},"name":"web","namespace":"ns","ownerReferences":[{"controller":true,"uid":"owner"}],"resourceVersion":"7","uid":"web"},"spec":{"containers":[{"image":"nginx:1.27"}]}}');
INSERT INTO public.search_state VALUES (1, 6, 0);
INSERT INTO public.search_streams VALUES ('a', 1, '\x37', '\x66');
INSERT INTO public.search_types VALUES (1, '', 'v1', 'pods');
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
