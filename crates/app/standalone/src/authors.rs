//! Stands in for the hub's webhooks that name the [authors] of writes and deletions.

use std::sync::{OnceLock, Weak};

use apiserver::{AdmissionHook, AdmissionRequest, ApiServer};
use clock::Env;
use fleet_api::authors;
use k8s_client::Client;
use kube_http::UserInfo;
use machinery::meta;
use serde_json::Value;

pub(crate) struct Authors {
    /// The server that owns this hook.
    pub(crate) server: OnceLock<Weak<ApiServer>>,
    pub(crate) env: Env,
}

impl AdmissionHook for Authors {
    fn applies_to(&self, request: &AdmissionRequest<'_>) -> bool {
        fleet_api::is_own_group(request.group)
            && !authors::is_component(request.user)
            && authors::resource(request.group, request.resource).is_some()
    }

    fn mutate(&self, request: &AdmissionRequest<'_>, new: &mut Value) {
        if let Some(resource) = authors::resource(request.group, request.resource) {
            authors::stamp(request.user, &resource, request.old, new);
        }
    }

    fn deleting(&self, request: &AdmissionRequest<'_>) {
        let server = self
            .server
            .get()
            .and_then(Weak::upgrade)
            .filter(|_| !meta::is_deleting(request.old));
        if let Some((server, resource)) = server.zip(authors::resource(request.group, request.resource)) {
            let client = Client::from_service(server.client_service(UserInfo::loopback()));
            tokio::spawn(hub::report_deletion(
                client,
                self.env.clone(),
                request.user.to_owned(),
                resource,
                request.old.clone(),
            ));
        }
    }
}
