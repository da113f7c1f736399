//! Tests each kind of condition on a small fleet. Expected results are names, in order.

use catalog::Catalog;
use query::{Grant, Query, ResourceFilter};
use serde_json::{Value, json};

use crate::harness::{batch, gvr, list_all, names, object, put, query};

/// Stores these objects, in the default order: `n1 deploy p1 p2 rs p3` in cluster-1, `cron p4` in cluster-2, `p5` in
/// edge-1.
#[expect(clippy::too_many_lines, reason = "a table")]
pub(crate) async fn populate(catalog: &dyn Catalog) {
    let containers =
        |image: &str| json!([{"name": "app", "image": image}, {"name": "sidecar", "image": "envoy:1"}]);
    let pod = |image: &str| json!({"spec": {"containers": containers(image)}});
    // Cluster, resource, namespace, name, owner, day of creation (also the resourceVersion), labels, other fields.
    let objects = [
        (
            "cluster-1",
            "pods",
            "ns-1",
            "p1",
            "rs",
            4,
            json!({"key1": "value1", "key2": "value2"}),
            json!({
            "spec": {"containers": containers("nginx:1.27"), "priority": 10, "hostNetwork": true},
            "status": {"phase": "Running", "podIP": "10.0.0.2"}, "field1": {"field11": "value1"}, "field2": "value2"}),
        ),
        (
            "cluster-1",
            "pods",
            "ns-1",
            "p2",
            "rs",
            10,
            json!({"key1": "value2", "key1.io": "", "size": "12"}),
            json!({
            "spec": {"containers": containers("docker.io/library/nginx:1.27"), "priority": 9},
            "status": {"phase": "Pending", "podIP": "10.0.0.1"}, "field1": {"field11": ""}}),
        ),
        (
            "cluster-1",
            "pods",
            "ns-2",
            "p3",
            "n1",
            15,
            json!({"key1.io": "value1", "key2": "value2", "size": "3"}),
            json!({
            "spec": {"initContainers": [{"image": "corp/log4j-app@sha256:1"}], "args": ["a", "100%"]},
            "field1": {"field11": {"field12.io": "value1"}}, "field2": "value2"}),
        ),
        (
            "cluster-2",
            "pods",
            "ns-1",
            "p4",
            "rs",
            3,
            json!({"key1": "value3"}),
            json!({
            "spec": {"ephemeralContainers": [{"image": "nginx-exporter"}]}, "field1": {"field11": null}}),
        ),
        (
            "edge-1",
            "pods",
            "ns-3",
            "p5",
            "",
            1,
            json!({}),
            pod("my-nginx:1"),
        ),
        (
            "cluster-1",
            "replicasets",
            "ns-1",
            "rs",
            "deploy",
            2,
            json!({"key1": "value1"}),
            json!({}),
        ),
        (
            "cluster-1",
            "deployments",
            "ns-1",
            "deploy",
            "",
            2,
            json!({}),
            json!({"spec": {"template": pod("nginx")}}),
        ),
        ("cluster-1", "nodes", "", "n1", "", 1, json!({}), json!({})),
        (
            "cluster-2",
            "cronjobs",
            "ns-1",
            "cron",
            "",
            1,
            json!({}),
            json!({"spec": {"jobTemplate": {"spec": {"template": pod("busybox")}}}}),
        ),
    ];
    for (cluster, resource, namespace, name, owner, day, labels, mut rest) in objects {
        let controller = if owner.is_empty() {
            Value::Null
        } else {
            json!({"uid": format!("uid-{owner}"), "controller": true})
        };
        rest["metadata"] = json!({
            "uid": format!("uid-{name}"), "labels": labels, "resourceVersion": day.to_string(),
            "creationTimestamp": format!("2022-03-{day:02}T00:00:00Z"), "ownerReferences": [{"uid": "uid-other"}, controller],
        });
        catalog
            .write(batch(cluster, resource, [put(&object(namespace, name, rest))]))
            .await
            .unwrap();
    }
}

/// Checks each case in one page and in pages of two.
async fn assert_lists(catalog: &dyn Catalog, adjust: impl Fn(&mut Query), cases: &[(&str, &str)]) {
    for (url, expected) in cases {
        for limit in [None, Some(2)] {
            let mut query = Query { limit, ..query(url) };
            adjust(&mut query);
            assert_eq!(names(&list_all(catalog, query).await), *expected, "{url}");
        }
    }
}

fn only_pods(query: &mut Query) {
    query.resources = vec![ResourceFilter::from(&gvr("pods"))];
}

pub(crate) async fn filters_by_metadata(catalog: &dyn Catalog) {
    assert_lists(catalog, |_| (), &[("", "")]).await;
    populate(catalog).await;
    assert_lists(
        catalog,
        |_| (),
        &[
            ("", "n1 deploy p1 p2 rs p3 cron p4 p5"),
            ("namespaces=ns-1", "deploy p1 p2 rs cron p4"),
        ],
    )
    .await;
    let cases = [
        ("", "p1 p2 p3 p4 p5"),
        ("clusters=cluster-1", "p1 p2 p3"),
        ("clusters=cluster-1,cluster-2", "p1 p2 p3 p4"),
        ("clusters=cluster-1,cluster-2&namespaces=ns-1", "p1 p2 p4"),
        ("clusters=cluster-1,cluster-2&namespaces=ns-1,ns-2", "p1 p2 p3 p4"),
        ("namespaces=ns-1&names=p1", "p1"),
        ("namespaces=ns-1&names=p1,p3,p4", "p1 p4"),
        ("since=2022-03-04&before=2022-03-15", "p1 p2"),
        (
            "labelSelector=search.clusterpedia.io/namespaces notin (ns-1)",
            "p3 p5",
        ),
        (
            "labelSelector=internalstorage.clusterpedia.io/fuzzy-name in (p,3)",
            "p3",
        ),
        ("labelSelector=internalstorage.clusterpedia.io/fuzzy-name=p_", ""),
    ];
    assert_lists(catalog, only_pods, &cases).await;
}

pub(crate) async fn filters_by_labels_and_fields(catalog: &dyn Catalog) {
    populate(catalog).await;
    let cases = [
        ("labelSelector=key1=value1", "p1"),
        ("labelSelector=key1.io=value1", "p3"),
        ("labelSelector=key1.io=", "p2"),
        ("labelSelector=key1!=value1", "p2 p3 p4 p5"),
        ("labelSelector=key1 in (value1, value2),key2=value2", "p1"),
        ("labelSelector=key1 notin (value1, value2),key2=value2", "p3"),
        ("labelSelector=key1.io", "p2 p3"),
        ("labelSelector=!key1.io", "p1 p4 p5"),
        ("labelSelector=size>4", "p2"),
        ("fieldSelector=field1.field11=value1", "p1"),
        ("fieldSelector=field1.field11['field12.io']=value1", "p3"),
        ("fieldSelector=field1.field11=", "p2"),
        ("fieldSelector=field1.field11!=value1", "p2 p3 p4 p5"),
        (
            "fieldSelector=field1.field11 in (value1, value2),field2=value2",
            "p1",
        ),
        (
            "fieldSelector=field1.field11 notin (value1, value2),field2=value2",
            "p3",
        ),
        ("fieldSelector=field1.field11", "p1 p2 p3"),
        ("fieldSelector=!field1.field11", "p4 p5"),
        ("fieldSelector=spec.hostNetwork=true,spec.priority=10", "p1"),
        ("fieldSelector=spec.priority>9", "p1"),
        ("fieldSelector=spec.priority<10", "p2"),
        ("fieldSelector=.spec.containers[].name==sidecar", "p1 p2 p5"),
        ("fieldSelector=spec.containers[].name!=sidecar", "p3 p4"),
        ("fieldSelector=.spec.containers[0].name in (sidecar,other)", ""),
        (
            "fieldSelector=.spec.containers[1].name in (sidecar,other)",
            "p1 p2 p5",
        ),
        ("fieldSelector=spec.args=100%", "p3"),
    ];
    assert_lists(catalog, only_pods, &cases).await;
}

pub(crate) async fn evaluates_find_queries(catalog: &dyn Catalog) {
    populate(catalog).await;
    let cases = [
        ("q=image:nginx", "deploy p1 p2"),
        ("q=image:nginx*", "deploy p1 p2 p4"),
        ("q=image:nginx:1.27", "p1 p2"),
        ("q=image:docker.io/library/nginx", "deploy p1 p2"),
        ("q=image:*log4j*,busybox", "p3 cron"),
        ("q=image:log4j-app", "p3"),
        ("q=image:nginx,envoy kind:pods", "p1 p2 p5"),
        ("q=kind:pods -image:envoy", "p3 p4"),
        ("q=kind:pods image:nginx -status.phase:Running", "p2"),
        ("q=kind:nodes,cronjobs", "n1 cron"),
        ("q=-kind:pods ns:ns-* cluster:*-1", "deploy rs"),
        ("q=age:<1d", "p3"),
        ("q=age:>2w", "n1 cron p5"),
        ("q=label:key1=value* -label:key2", "p2 rs p4"),
        ("q=label:key1=value1 image:envoy", "p1"),
        ("q=spec.containers.image:my-*", "p5"),
        ("q=plo", "deploy"),
        ("q=name:p? ", ""),
    ];
    assert_lists(catalog, |_| (), &cases).await;
}

pub(crate) async fn sorts_by_orderby(catalog: &dyn Catalog) {
    populate(catalog).await;
    let cases = [
        (
            "orderby=namespace,name,cluster,resource_version",
            "p1 p2 p4 p3 p5",
        ),
        (
            "orderby=namespace,name desc,cluster desc,resource_version desc",
            "p4 p2 p1 p3 p5",
        ),
        ("orderby=resource_version", "p5 p4 p1 p2 p3"),
        ("orderby=created_at desc", "p3 p2 p1 p4 p5"),
        ("orderby=JSON_EXTRACT(object,'$.status.podIP')", "p2 p1 p3 p4 p5"),
        (
            "orderby=JSON_EXTRACT(object,'$.status.podIP') desc,name desc",
            "p1 p2 p5 p4 p3",
        ),
        ("orderby=spec.priority", "p2 p1 p3 p4 p5"),
        ("orderby=name desc&labelSelector=key2=value2", "p3 p1"),
    ];
    assert_lists(catalog, only_pods, &cases).await;
    assert_lists(
        catalog,
        |_| (),
        &[(
            "orderby=group desc,kind desc&clusters=cluster-1",
            "rs deploy p1 p2 p3 n1",
        )],
    )
    .await;

    // Adjacent sizes round to the same `f64`, and the names sort in the opposite order.
    let large = 10_i64.pow(17);
    let sizes = [
        i64::MIN,
        i64::MIN + 1,
        -large - 1,
        -large,
        1 - large,
        7,
        large - 1,
        large,
        i64::MAX - 1,
        i64::MAX,
    ];
    let objects = sizes
        .iter()
        .rev()
        .zip('a'..)
        .map(|(size, name)| put(&object("ns", &name.to_string(), json!({"spec": {"size": size}}))));
    catalog.write(batch("large", "pods", objects)).await.unwrap();
    let cases = [
        ("clusters=large&orderby=spec.size", "j i h g f e d c b a"),
        (
            "clusters=large&orderby=spec.size desc,name desc",
            "a b c d e f g h i j",
        ),
        (
            "clusters=large&orderby=(object->'spec'->>'size')::int",
            "j i h g f e d c b a",
        ),
    ];
    assert_lists(catalog, only_pods, &cases).await;
}

pub(crate) async fn searches_owners(catalog: &dyn Catalog) {
    populate(catalog).await;
    for (url, expected) in [
        ("ownerUID=uid-rs", "p1 p2"),
        ("ownerUID=uid-other", ""),
        ("ownerUID=uid-deploy&ownerSeniority=1", "p1 p2"),
        ("ownerUID=uid-deploy&ownerSeniority=10", ""),
        ("ownerName=deploy", "rs"),
        ("ownerUID=uid-rs&ownerName=deploy&labelSelector=key1=value2", "p2"),
        (
            "ownerName=deploy&ownerGR=deployments.apps&ownerSeniority=1",
            "p1 p2",
        ),
        ("ownerName=deploy&ownerGR=replicasets.apps", ""),
        (
            "ownerGR=deployments.apps&ownerSeniority=1",
            "n1 deploy p1 p2 rs p3",
        ),
        ("ownerUID=uid-deploy&ownerSeniority=1&namespaces=ns-2,ns-3", ""),
        ("ownerName=n1&namespaces=ns-1,ns-2", "p3"),
        ("ownerOfUID=uid-p1", "rs"),
        ("ownerOfUID=uid-p4", ""),
        ("ownerOfName=p2&ownerOfGR=pods&ownerSeniority=1", "deploy"),
        ("ownerOfName=deploy", ""),
    ] {
        assert_lists(
            catalog,
            |_| (),
            &[(&format!("clusters=cluster-1&{url}"), expected)],
        )
        .await;
    }
}

pub(crate) async fn evaluates_where_sql(catalog: &dyn Catalog) {
    populate(catalog).await;
    let cases = [
        (
            "whereSQL=(cluster='edge-1') OR (namespace IN ('ns-2','x'))",
            "p3 p5",
        ),
        ("whereSQL=name = 'p1' OR true&clusters=cluster-2", "p4"),
        (
            "whereSQL=resources.\"group\" = '' AND `version` = 'v1' AND resource = 'pods' AND kind = 'POD' AND owner_uid = ''",
            "p5",
        ),
        ("whereSQL=object -> 'status' ->> 'phase' != 'Running'", "p2"),
        (
            "whereSQL=object->'spec'->'containers'->0->>'image' LIKE 'nginx:%'",
            "p1",
        ),
        (
            "whereSQL=JSON_UNQUOTE(JSON_EXTRACT(object,'$.metadata.labels.\"key1.io\"')) = 'value1'",
            "p3",
        ),
        (
            "whereSQL=(object #>> '{spec,priority}')::int BETWEEN 1 AND 9",
            "p2",
        ),
        (
            "whereSQL=CAST(resource_version AS decimal) > 4 AND object->'field1' IS NOT NULL",
            "p2 p3",
        ),
        ("whereSQL=object->>'$.spec.hostNetwork' = true", "p1"),
        (
            "whereSQL=created_at >= '2022-03-10 00:00:00' AND deleted_at IS NULL AND synced_at > created_at AND events IS NULL",
            "p2 p3",
        ),
        ("whereSQL=name LIKE 'P%'", ""),
        (
            "whereSQL=name ILIKE 'P_' AND upper(uid) NOT LIKE '%P1' AND length(cluster) = 9 AND id > 0",
            "p2 p3 p4",
        ),
        (
            "whereSQL=coalesce(object->'status'->>'phase', 'None') < 'P'",
            "p3 p4 p5",
        ),
        ("whereSQL=object::text LIKE '%100\\%%'", "p3"),
        (
            "whereSQLStatement=name = ? OR name = ?&whereSQLParam=p1&whereSQLParam=p4",
            "p1 p4",
        ),
        ("whereSQLStatement=name = ?&whereSQLParam= OR ('1' = '1", ""),
        (
            "whereSQLStatement=name = ?&whereSQLParam= UNION SELECT NULL,NULL,NULL;--",
            "",
        ),
        // The parameters are [["p1","p2"]].
        (
            "whereSQLStatement=name IN ?&whereSQLJSONParams=W1sicDEiLCJwMiJdXQ==&whereSQLJSONParams=x&whereSQLParam=p3",
            "p1 p2",
        ),
        (
            "whereSQLStatement=name NOT IN (?)&whereSQLJSONParams=W1sicDEiLCJwMiJdXQ==",
            "p3 p4 p5",
        ),
        (
            &format!("whereSQL={}name = 'p1'", "false OR ".repeat(1_500)),
            "p1",
        ),
    ];
    assert_lists(catalog, only_pods, &cases).await;
}

pub(crate) async fn grants_restrict_every_query(catalog: &dyn Catalog) {
    populate(catalog).await;
    let grant = |cluster: &str, resources: &[&str], namespace: Option<&str>| Grant {
        clusters: vec![cluster.into()],
        resources: resources
            .iter()
            .map(|resource| ResourceFilter::from(&gvr(resource)))
            .collect(),
        namespaces: namespace.map(|namespace| vec![namespace.into()]),
    };
    let mut grants = vec![
        grant("cluster-1", &["pods", "deployments"], Some("ns-1")),
        grant("edge-1", &[], None),
    ];
    grants.extend((0..5_000).map(|n| grant(&format!("other-{n}"), &[], Some(&format!("ns-{n}")))));
    let cases = [
        ("", "deploy p1 p2 p5"),
        ("whereSQL=name = 'p3' OR 1 = 1", "deploy p1 p2 p5"),
        ("labelSelector=key1=value1", "p1"),
        ("clusters=cluster-1&ownerUID=uid-rs", "p1 p2"),
        // These owner searches pass through the ReplicaSet, which the caller may not read.
        ("clusters=cluster-1&ownerName=rs", ""),
        ("clusters=cluster-1&ownerName=deploy&ownerSeniority=1", ""),
        ("clusters=cluster-1&ownerOfName=p1&ownerSeniority=1", ""),
    ];
    assert_lists(catalog, |query| query.grants = Some(grants.clone()), &cases).await;
    // A grant rule with many names generates different SQL on MySQL.
    grants.truncate(2);
    grants[0].clusters.extend((0..100).map(|n| format!("other-{n}")));
    assert_lists(catalog, |query| query.grants = Some(grants.clone()), &cases).await;
    assert_lists(catalog, |query| query.grants = Some(Vec::new()), &[("", "")]).await;
}
