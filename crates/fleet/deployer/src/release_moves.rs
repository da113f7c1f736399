//! Tells the Helm deployer which objects an application delivers as manifests, so that they can move into and out of
//! its charts.

use distribution::render::base::base_name;
use fleet_api::apps::Description;
use futures::future::BoxFuture;
use machinery::meta;

use crate::Deployer;
use crate::plan::{self, ObjectId};

/// Returns whether two Descriptions, by name, belong to one application.
pub fn is_same_application(a: &str, b: &str) -> bool {
    base_name(a).is_some_and(|base| base_name(b) == Some(base))
}

impl Deployer {
    /// Returns the objects that the member's Descriptions list, each with its Description's name.
    pub fn listed_objects(&self) -> Vec<(ObjectId, String)> {
        let mut all = self.descriptions().list();
        all.retain(|it| !meta::is_deleting(it) && !Description::view(it).is_helm());
        let listed = all.iter().flat_map(|it| {
            let ids = plan::desired_ids(it).into_iter();
            ids.map(|id| (id, meta::name(it).to_owned()))
        });
        listed.collect()
    }

    /// Returns the manifests of a Description's application, including those that have not reached the member.
    ///
    /// # Errors
    /// A message if the hub cannot be queried.
    pub fn manifests_of<'a>(&'a self, description: &'a str) -> BoxFuture<'a, Result<Vec<ObjectId>, String>> {
        Box::pin(async move {
            let demand = self.demand().await?;
            let fed = demand.owner(description).into_iter().flat_map(|it| &it.objects);
            let listed = self.listed_objects().into_iter();
            let listed = listed.filter(|(_, owner)| is_same_application(owner, description));
            Ok(fed
                .filter_map(ObjectId::from_json)
                .chain(listed.map(|it| it.0))
                .collect())
        })
    }
}
