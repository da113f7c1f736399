//! `app:`, `is:unmanaged`, `is:retained` and counts by application, against the evaluation of each object.

use std::collections::BTreeMap;
use std::sync::Arc;

use catalog::{Catalog, StorageConfig};
use query::{Attribute, Deliveries, Delivery, DeliveryTerm, Period, delivery_uid};
use serde_json::{Value, json};

use crate::counts::expected_counts;
use crate::harness::{batch, delete, gvr, list_all, object, open, put, query};

const CLUSTERS: [&str; 3] = ["a", "b", "c"];

/// By cluster and UID.
#[derive(Debug)]
struct Table(BTreeMap<(String, String), Delivery>);

impl Deliveries for Table {
    fn of_uid(&self, cluster: &str, uid: &str) -> Delivery {
        self.0
            .get(&(cluster.into(), uid.into()))
            .cloned()
            .unwrap_or_default()
    }

    fn of_object(&self, cluster: &str, object: &Value, _: Option<i64>) -> Delivery {
        let uid = delivery_uid(&gvr(object["kind"].as_str().unwrap()), object);
        let mut delivery = self.of_uid(cluster, &uid);
        delivery.is_unmanaged &= object["metadata"]["uid"] == uid;
        delivery
    }

    fn clusters(&self) -> Vec<&str> {
        CLUSTERS.into()
    }

    fn uids(&self, cluster: &str, term: &DeliveryTerm) -> Vec<&str> {
        let matching = self
            .0
            .iter()
            .filter(|(key, it)| key.0 == cluster && term.holds(it));
        matching.map(|(key, _)| &*key.1).collect()
    }
}

/// Objects with the same UIDs in each cluster, as after a restore of etcd into another one, but other deliveries.
fn fleet() -> (Vec<(&'static str, &'static str, Value)>, Table) {
    let (mut objects, mut table) = (Vec::new(), BTreeMap::new());
    for (shift, cluster) in CLUSTERS.into_iter().enumerate() {
        for number in 0..36 {
            let resource = ["replicasets", "pods", "pods", "pods", "services", "pods"][number % 6];
            let (uid, owner) = (format!("u'{number}"), format!("u'{}", number / 6 * 6));
            let mut metadata = json!({"uid": uid, "labels": {"tier": (number % 4).to_string()}});
            // The Service has a controller and a delivery of its own, and the last pod has no controller.
            if (1..5).contains(&(number % 6)) {
                metadata["ownerReferences"] = json!([{"uid": owner, "controller": true}]);
            }
            let containers = json!([{"image": format!("image-{}", number % 5)}]);
            let rest = json!({"kind": resource, "metadata": metadata, "spec": {"containers": containers}});
            let namespace = format!("ns-{}", number / 2 % 3);
            objects.push((
                cluster,
                resource,
                object(&namespace, &format!("n{}", number * 7 % 36), rest),
            ));
            let choice = (number / 2 + number / 6 + shift) % 5;
            let delivery = Delivery {
                applications: ["x/shop", "y/shop", "x/db"]
                    .iter()
                    .skip(choice)
                    .take(1 + shift % 2)
                    .map(|it| (*it).into())
                    .collect(),
                is_retained: choice == 2,
                is_unmanaged: choice == 3,
            };
            if !(1..4).contains(&(number % 6)) {
                table.insert((cluster.to_owned(), uid), delivery);
            }
        }
    }
    (objects, Table(table))
}

pub(crate) async fn sql_agrees_with_the_deliveries(catalog: &dyn Catalog) {
    let (mut objects, table) = fleet();
    // Each object first has another owner, and a twin that is deleted.
    for (cluster, resource, object) in &objects {
        let (mut earlier, mut twin) = (object.clone(), object.clone());
        earlier["metadata"]["ownerReferences"] = json!([{"uid": "u'0", "controller": true}]);
        twin["metadata"]["name"] = json!("twin");
        let namespace = object["metadata"]["namespace"].as_str().unwrap();
        for changes in [
            [put(&earlier), put(&twin)],
            [put(object), delete(namespace, "twin")],
        ] {
            catalog.write(batch(cluster, resource, changes)).await.unwrap();
        }
    }
    let text = |it: &Value, field: &str| it["metadata"][field].as_str().unwrap().to_owned();
    objects.sort_by_key(|(cluster, _, it)| (*cluster, text(it, "namespace"), text(it, "name")));
    let table: Arc<dyn Deliveries> = Arc::new(table);
    let bound = |url: String| {
        let mut query = query(&url);
        query.bind(&table);
        query
    };
    for terms in [
        "name:*",
        "kind:pods ns:ns-1,ns-2 -cluster:b",
        "app:shop",
        "app:x/shop kind:pods",
        "app:x/* kind:services cluster:b,c",
        "-app:shop",
        "app:* ns:ns-1",
        "app:shop image:image-1",
        "app:shop label:tier=1 -is:retained",
        "is:unmanaged",
        "is:retained OR is:unmanaged",
        "-(is:unmanaged OR app:db) spec.containers.image:image-2",
    ] {
        let query = bound(format!("q={terms}&limit=4"));
        let expected = Vec::from_iter(objects.iter().filter(|it| query.matches(it.0, &gvr(it.1), &it.2)));
        assert!(!expected.is_empty(), "{terms}");
        let rows = list_all(catalog, query).await;
        let found = rows.iter().map(|it| {
            (
                &*it.stream.cluster,
                serde_json::from_slice::<Value>(&it.json).unwrap(),
            )
        });
        assert!(
            found.eq(expected.iter().map(|it| (it.0, it.2.clone()))),
            "{terms}"
        );
        for fields in ["app", "cluster,app", "app,namespace", "app,name", "namespace"] {
            let query = bound(format!("q={terms}&countBy={fields}"));
            let values = |(cluster, _, object): &&(&str, &str, Value)| {
                let applications = table.of_object(cluster, object, None).applications;
                let values = |it: &Attribute| {
                    if *it == Attribute::App {
                        return Vec::from_iter(applications.iter().map(|it| String::from(&**it)));
                    }
                    it.values(cluster, object)
                };
                query.count_by.iter().map(values).collect()
            };
            let counts = catalog.count(&query).await.unwrap();
            assert_eq!(
                counts,
                expected_counts(expected.iter().map(values)),
                "{terms} by {fields}"
            );
        }
    }
}

#[tokio::test]
async fn a_released_database_keeps_its_history_and_answers_during_its_migration() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("search.db");
    let raw_client = rusqlite::Connection::open(&path).unwrap();
    raw_client
        .execute_batch(include_str!("../data/sqlite-2.sql"))
        .unwrap();
    let owners = "SELECT DISTINCT owner_uid FROM search_objects WHERE namespace = 'shop' AND kind = 'Pod'";
    let uid = raw_client.query_one(owners, [], |row| row.get(0)).unwrap();
    let shop = Delivery {
        applications: ["default/shop".into()].into(),
        ..Delivery::default()
    };
    let table: Arc<dyn Deliveries> = Arc::new(Table([(("member-1".into(), uid), shop)].into()));
    let mut by_application = query("q=kind:pods&countBy=app");
    by_application.bind(&table);

    let assert_count = async |catalog: &dyn Catalog| {
        let groups = catalog.count(&by_application).await.unwrap().groups;
        assert_eq!(groups, [(vec![Some("default/shop".to_owned())], 2)].into());
    };
    let catalog = open(&StorageConfig::sqlite(&path)).await;
    assert_count(&*catalog).await;
    // A write waits for the migration.
    catalog.write(batch("other", "pods", [])).await.unwrap();
    let stored = "SELECT objects FROM search_delivery_counts JOIN search_delivery_built WHERE kind = 'Pod'";
    assert_eq!(
        raw_client.query_one(stored, [], |row| row.get::<_, i64>(0)),
        Ok(2)
    );
    assert_count(&*catalog).await;
    let period = Period {
        since: 0,
        before: i64::MAX,
        with_status: false,
        after: None,
    };
    let history = catalog
        .history(&query("q=kind:pods image:nginx:1.28"), &period)
        .await
        .unwrap();
    assert_eq!(
        history.entries.iter().filter(|it| it.action == "Deleted").count(),
        2
    );
}
