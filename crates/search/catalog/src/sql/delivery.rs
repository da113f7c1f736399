//! [`query::Deliveries`] in SQL. They are known by cluster and [`query::delivery_uid`], which are columns of every row.

use query::{Attribute, DeliveryTest, Filter, Gvr, Query, Test};

use super::{Builder, Callback, Dialect, Param};

/// Returns a test that every match passes, and whose UIDs SQLite therefore looks up.
pub(crate) fn required_delivery(query: &Query) -> Option<&DeliveryTest> {
    let mut required = query
        .filters
        .iter()
        .filter(|it| !it.negated && query.owner.is_none());
    required.find_map(|filter| {
        let Test::Delivery(test) = &filter.test else {
            return None;
        };
        Some(test)
    })
}

/// Whether a count treats all pods of a controller in a namespace alike.
pub(crate) fn counts_by_delivery_uid(query: &Query) -> bool {
    let is_shared = |test: &&Test| {
        matches!(test, Test::Cluster(_) | Test::Resource(_) | Test::Namespace(_))
            || matches!(test, Test::Delivery(it) if it.term.is_inherited())
    };
    let is_shared_attribute = |it: &Attribute| {
        matches!(
            it,
            Attribute::App | Attribute::Cluster | Attribute::Namespace | Attribute::Kind
        )
    };
    query.counts_by_application()
        && query.count_by.iter().all(is_shared_attribute)
        && (query.filters.iter()).all(|it: &Filter| it.test.leaves().iter().all(is_shared))
        && query.owner.is_none()
        && query.where_sql.is_none()
}

impl Builder<'_> {
    fn is_pod(&mut self) -> String {
        self.integer_in("o.type", self.snapshot.type_ids(Gvr::is_pods))
    }

    fn delivery_uid(&mut self) -> String {
        let is_pod = self.is_pod();
        format!("CASE WHEN {is_pod} THEN coalesce(o.owner_uid, o.uid) ELSE o.uid END")
    }

    /// `CLUSTER/UID`. No cluster's name has a slash.
    fn in_cluster(&self, uid: &str) -> String {
        match self.dialect {
            Dialect::Sqlite | Dialect::Postgres => format!("(o.cluster || '/' || {uid})"),
            Dialect::Mysql => format!("concat(o.cluster, '/', {uid})"),
        }
    }

    /// The column of [`Attribute::App`].
    pub(super) fn delivery_key(&mut self) -> String {
        let uid = self.delivery_uid();
        self.in_cluster(&uid)
    }

    pub(super) fn delivery(&mut self, test: &DeliveryTest) -> String {
        let Some(deliveries) = &test.deliveries else {
            return "false".into();
        };
        let uid = if test.term.is_inherited() {
            self.delivery_uid()
        } else {
            "o.uid".into()
        };
        if self.dialect == Dialect::Sqlite {
            return self.callback(Callback::Delivery(test.clone()), &format!("o.cluster, {uid}"));
        }
        let keys = deliveries.clusters().into_iter().flat_map(|cluster| {
            let uids = deliveries.uids(cluster, &test.term).into_iter();
            uids.map(move |uid| format!("{cluster}/{uid}"))
        });
        self.in_list(&self.in_cluster(&uid), Param::Texts(keys.collect()))
    }

    /// Builds SQLite's tables and a condition for the objects that may pass a test. `s` has one row for each cluster,
    /// in order, so a page ends without reading the later ones.
    pub(super) fn delivered_objects(&mut self, query: &Query, test: &DeliveryTest) -> (String, String) {
        let uids = self.callback(Callback::DeliveredUids(test.clone()), "s.cluster");
        let has_pods = self
            .snapshot
            .types
            .values()
            .any(|it| it.is_pods() && query.includes_resource(it));
        let columns =
            std::iter::once("uid").chain((has_pods && test.term.is_inherited()).then_some("owner_uid"));
        let ids = Vec::from_iter(columns.map(|column| {
            format!(
                "SELECT id FROM search_objects INDEXED BY search_objects_{column} \
                 WHERE cluster = s.cluster AND {column} IN (SELECT value FROM json_each({uids}))"
            )
        }));
        let first = query.position.after.as_ref().map_or("", |it| &it.cluster);
        (
            format!(
                "search_streams s CROSS JOIN search_objects o NOT INDEXED ON o.id IN ({})",
                ids.join(" UNION ALL ")
            ),
            format!(
                "s.cluster >= {} AND s.type = (SELECT min(type) FROM search_streams WHERE cluster = s.cluster)",
                self.bind_text(first)
            ),
        )
    }
}
