//! The cluster state that admission decisions read, and the lookups that fetch it.

use std::collections::BTreeMap;

use machinery::ApiError;
use serde_json::Value;
use smol_str::SmolStr;

use crate::json::{items, text};

/// A lookup that the server performs for admission.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lookup {
    /// A list of objects, sorted by name.
    Objects {
        api_version: SmolStr,
        kind: SmolStr,
        /// The objects' namespace, empty for a cluster-scoped kind.
        namespace: SmolStr,
        /// Selects the objects to return.
        filter: ObjectFilter,
    },
    /// The resource of a kind, as `{resource, namespaced}`; null if the kind is not served.
    Resource { api_version: SmolStr, kind: SmolStr },
    /// The authorizer's decision, as `{allowed, reason, error}`.
    AccessCheck(Box<AccessCheck>),
    /// Five random characters, as in a generated name's suffix.
    RandomSuffix,
}

/// Which objects of a kind are needed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectFilter {
    /// The object with this name.
    Name(SmolStr),
    /// Objects that match a label selector string.
    LabelSelector(String),
    /// Objects whose JSON contains this substring. This is only an optimization that saves parsing, so the result may
    /// include other objects too.
    JsonSubstring(&'static str),
}

/// The attributes of an authorization check. Empty fields are unspecified.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessCheck {
    /// Namespace and name of the service account to check, instead of the request's user.
    pub service_account: Option<(SmolStr, SmolStr)>,
    pub verb: SmolStr,
    /// A non-resource path. If set, the fields below are ignored.
    pub path: SmolStr,
    pub group: SmolStr,
    /// `RESOURCE` or `RESOURCE/SUBRESOURCE`.
    pub resource: SmolStr,
    pub namespace: SmolStr,
    pub name: SmolStr,
}

/// Why an admission function returned early.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EarlyExit {
    /// Add this lookup's result to the [`LookupResults`] and call the function again; it is idempotent.
    NeedsLookup(Lookup),
    Denied(Box<ApiError>),
}

impl From<ApiError> for EarlyExit {
    fn from(error: ApiError) -> Self {
        Self::Denied(Box::new(error))
    }
}

/// The lookup results for one request.
#[derive(Debug, Default)]
pub struct LookupResults(BTreeMap<Lookup, Value>);

impl LookupResults {
    /// Records a lookup's result.
    pub fn insert(&mut self, lookup: Lookup, result: Value) {
        self.0.insert(lookup, result);
    }

    pub(crate) fn get(&self, lookup: Lookup) -> Result<&Value, EarlyExit> {
        self.0.get(&lookup).ok_or(EarlyExit::NeedsLookup(lookup))
    }

    /// Objects of an `apiVersion` and kind.
    pub(crate) fn objects(
        &self,
        (api_version, kind): (&str, &str),
        namespace: &str,
        filter: ObjectFilter,
    ) -> Result<&[Value], EarlyExit> {
        let list = self.get(Lookup::Objects {
            api_version: api_version.into(),
            kind: kind.into(),
            namespace: namespace.into(),
            filter,
        })?;
        Ok(items(list).as_slice())
    }

    pub(crate) fn object(
        &self,
        kind: (&str, &str),
        namespace: &str,
        name: &str,
    ) -> Result<Option<&Value>, EarlyExit> {
        Ok(self
            .objects(kind, namespace, ObjectFilter::Name(name.into()))?
            .first())
    }

    /// Resolves an `apiVersion` and `kind` to its resource.
    pub(crate) fn resource(&self, kind: &Value) -> Result<&Value, EarlyExit> {
        self.get(Lookup::Resource {
            api_version: text(&kind["apiVersion"]).into(),
            kind: text(&kind["kind"]).into(),
        })
    }

    pub(crate) fn is_authorized(&self, access: AccessCheck) -> Result<bool, EarlyExit> {
        Ok(self.get(Lookup::AccessCheck(Box::new(access)))?["allowed"] == true)
    }
}
