//! The cluster state that a decision uses besides its request, and how it requests more.

use std::collections::BTreeMap;

use machinery::ApiError;
use serde_json::Value;
use smol_str::SmolStr;

use crate::json::{items, text};

/// Something that only the server can find out.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lookup {
    /// Objects, as a list in the order of their names.
    Objects {
        api_version: SmolStr,
        kind: SmolStr,
        /// Their namespace, empty for a cluster-scoped kind.
        namespace: SmolStr,
        /// Which of them.
        filter: ObjectFilter,
    },
    /// The resource of a kind, as `{resource, namespaced}`; null if the kind is not served.
    Resource { api_version: SmolStr, kind: SmolStr },
    /// The authorizer's answer, as `{allowed, reason, error}`.
    AccessCheck(Box<AccessCheck>),
    /// Five random characters, as generated names end.
    Suffix,
}

/// Which objects of a kind are needed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectFilter {
    /// The one of a name.
    Named(SmolStr),
    /// Those that a label selector, in the form of a query, selects.
    Selected(String),
    /// At least those whose JSON has this word in it: the others need not be parsed.
    Containing(&'static str),
}

/// A question to the authorizer. What is empty is not asked about.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessCheck {
    /// Namespace and name of the service account that is asked about, instead of the request's user.
    pub service_account: Option<(SmolStr, SmolStr)>,
    pub verb: SmolStr,
    /// A path that is no resource; with it the fields below do not count.
    pub path: SmolStr,
    pub group: SmolStr,
    /// `RESOURCE` or `RESOURCE/SUBRESOURCE`.
    pub resource: SmolStr,
    pub namespace: SmolStr,
    pub name: SmolStr,
}

/// Why a function did not come to its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    /// It wants to be called again with this among the facts. Calling it twice does no harm.
    Needs(Lookup),
    Denied(Box<ApiError>),
}

impl From<ApiError> for Stop {
    fn from(error: ApiError) -> Self {
        Self::Denied(Box::new(error))
    }
}

/// What was found out for one request.
#[derive(Debug, Default)]
pub struct Facts(BTreeMap<Lookup, Value>);

impl Facts {
    /// Takes the answer to a need.
    pub fn insert(&mut self, lookup: Lookup, result: Value) {
        self.0.insert(lookup, result);
    }

    pub(crate) fn get(&self, lookup: Lookup) -> Result<&Value, Stop> {
        self.0.get(&lookup).ok_or(Stop::Needs(lookup))
    }

    /// Objects of an `apiVersion` and kind.
    pub(crate) fn objects(
        &self,
        (api_version, kind): (&str, &str),
        namespace: &str,
        filter: ObjectFilter,
    ) -> Result<&[Value], Stop> {
        let found = self.get(Lookup::Objects {
            api_version: api_version.into(),
            kind: kind.into(),
            namespace: namespace.into(),
            filter,
        })?;
        Ok(items(found).as_slice())
    }

    pub(crate) fn object(
        &self,
        kind: (&str, &str),
        namespace: &str,
        name: &str,
    ) -> Result<Option<&Value>, Stop> {
        Ok(self
            .objects(kind, namespace, ObjectFilter::Named(name.into()))?
            .first())
    }

    /// The resource of what has an `apiVersion` and a `kind`.
    pub(crate) fn resource(&self, kind: &Value) -> Result<&Value, Stop> {
        self.get(Lookup::Resource {
            api_version: text(&kind["apiVersion"]).into(),
            kind: text(&kind["kind"]).into(),
        })
    }

    pub(crate) fn allows(&self, access: AccessCheck) -> Result<bool, Stop> {
        Ok(self.get(Lookup::AccessCheck(Box::new(access)))?["allowed"] == true)
    }
}
