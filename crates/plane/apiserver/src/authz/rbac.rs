//! The RBAC authorizer. There is no background task: the index of roles and bindings is brought up to date before each
//! decision. A request therefore sees every role and binding that was stored before it arrived.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use clock::RwLockExt as _;
use futures::future::BoxFuture;
use kube_http::user::{MASTERS, UserInfo};
use machinery::{ApiError, Reason};
use serde_json::Value;
use storage_api::{Object, ObjectSource, Resource, Revision};
use tokio::sync::Mutex;

use super::index::{RbacIndex, Scope};
use super::polled_watch::{PolledWatch, Update};
use super::rules::Rule;
use super::{Attributes, Authorizer, Decision, RoleRef};

/// The API group of roles and bindings.
pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";

#[derive(Debug, Clone, Copy)]
enum RbacKind {
    Roles(Scope),
    Bindings(Scope),
}

/// Role-based access control over the roles and bindings of a source.
#[derive(Debug)]
pub struct Rbac {
    source: Arc<dyn ObjectSource>,
    index: RwLock<RbacIndex>,
    watches: Mutex<Vec<(RbacKind, PolledWatch)>>,
    /// The revision that the index is known to include, plus one; 0 before the first list.
    synced_revision: AtomicU64,
}

impl Rbac {
    /// Creates an authorizer that uses the roles and bindings of a source, which are read when the first decision needs
    /// them.
    pub fn new(source: Arc<dyn ObjectSource>) -> Self {
        let watches = [
            (RbacKind::Roles(Scope::Cluster), "clusterroles"),
            (RbacKind::Roles(Scope::Namespaced), "roles"),
            (RbacKind::Bindings(Scope::Cluster), "clusterrolebindings"),
            (RbacKind::Bindings(Scope::Namespaced), "rolebindings"),
        ]
        .map(|(kind, plural)| (kind, PolledWatch::new(Resource::new(GROUP, plural))));
        Self {
            source,
            index: RwLock::default(),
            watches: Mutex::new(watches.into()),
            synced_revision: AtomicU64::new(0),
        }
    }

    async fn catch_up(&self) -> Result<(), ApiError> {
        let Revision(target_revision) = self.source.revision();
        if self.synced_revision.load(Ordering::Acquire) > target_revision {
            return Ok(());
        }
        let mut watches = self.watches.lock().await;
        // Another caller may have caught up to our target revision while we waited for the lock.
        if self.synced_revision.load(Ordering::Acquire) > target_revision {
            return Ok(());
        }
        let Revision(target_revision) = self.source.revision();
        for (kind, watch) in watches.iter_mut() {
            let kind = *kind;
            watch
                .catch_up(self.source.as_ref(), &mut |update| {
                    self.apply_update(kind, &update)
                })
                .await
                .map_err(|error| {
                    ApiError::new(Reason::ServiceUnavailable, format!("cannot read roles: {error}"))
                })?;
        }
        self.synced_revision
            .store(target_revision.saturating_add(1), Ordering::Release);
        Ok(())
    }

    fn apply_update(&self, kind: RbacKind, update: &Update<'_>) {
        let mut index = self.index.write_locked();
        match (kind, update) {
            (RbacKind::Roles(scope), Update::Replace(objects)) => {
                index.clear_roles(scope);
                for object in *objects {
                    index.put_role(&object.key.namespace, &object.key.name, &parse(object));
                }
            }
            (RbacKind::Bindings(scope), Update::Replace(objects)) => {
                index.clear_bindings(scope);
                for object in *objects {
                    index.put_binding(&object.key.namespace, &object.key.name, &parse(object));
                }
            }
            (RbacKind::Roles(_), Update::Put(object)) => {
                index.put_role(&object.key.namespace, &object.key.name, &parse(object));
            }
            (RbacKind::Bindings(_), Update::Put(object)) => {
                index.put_binding(&object.key.namespace, &object.key.name, &parse(object));
            }
            (RbacKind::Roles(_), Update::Delete(key)) => index.remove_role(&key.namespace, &key.name),
            (RbacKind::Bindings(_), Update::Delete(key)) => index.remove_binding(&key.namespace, &key.name),
        }
    }

    fn with_index<T>(&self, f: impl FnOnce(&RbacIndex) -> T) -> T {
        f(&self.index.read_locked())
    }
}

/// An object that does not parse grants nothing.
fn parse(object: &Object) -> Value {
    serde_json::from_slice(&object.json).unwrap_or(Value::Null)
}

impl Authorizer for Rbac {
    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        attributes: &'a Attributes,
    ) -> BoxFuture<'a, Result<Decision, ApiError>> {
        Box::pin(async move {
            if user.is_in_group(MASTERS) {
                return Ok(Decision::allowed(""));
            }
            self.catch_up().await?;
            Ok(self.with_index(|index| index.authorize(user, attributes)))
        })
    }

    fn rules<'a>(
        &'a self,
        user: &'a UserInfo,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Rule>, ApiError>> {
        Box::pin(async move {
            self.catch_up().await?;
            Ok(self.with_index(|index| index.rules(user, namespace)))
        })
    }

    fn role<'a>(
        &'a self,
        role: &'a RoleRef,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Option<Vec<Rule>>, ApiError>> {
        Box::pin(async move {
            self.catch_up().await?;
            Ok(self
                .with_index(|index| index.role(role, namespace))
                .map(|rules| rules.to_vec()))
        })
    }
}
