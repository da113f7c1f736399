//! What a decision knows besides its request, and how it asks for more.

use std::collections::BTreeMap;

use machinery::ApiError;
use serde_json::Value;
use smol_str::SmolStr;

use crate::json::{items, text};

/// Something that only the server can find out.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// Objects, as a list in the order of their names.
    Objects {
        /// Their `apiVersion`.
        api_version: SmolStr,
        /// Their kind.
        kind: SmolStr,
        /// Their namespace, empty for a cluster-scoped kind.
        namespace: SmolStr,
        /// Which of them.
        which: Which,
    },
    /// The resource of a kind, as `{resource, namespaced}`; null if the kind is not served.
    Resource {
        /// The kind's `apiVersion`.
        api_version: SmolStr,
        /// The kind.
        kind: SmolStr,
    },
    /// The authorizer's answer, as `{allowed, reason, error}`.
    Access(Box<Access>),
    /// Five random characters, as generated names end.
    Suffix,
}

/// Which objects of a kind are needed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Which {
    /// The one of a name.
    Named(SmolStr),
    /// Those that a label selector, in the form of a query, selects.
    Selected(String),
    /// At least those whose JSON has this word in it: the others need not be parsed.
    Mentioning(&'static str),
}

/// A question to the authorizer. What is empty is not asked about.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Access {
    /// Namespace and name of the service account that is asked about, instead of the request's user.
    pub service_account: Option<(SmolStr, SmolStr)>,
    /// The verb.
    pub verb: SmolStr,
    /// A path that is no resource; with it the fields below do not count.
    pub path: SmolStr,
    /// The API group.
    pub group: SmolStr,
    /// `RESOURCE` or `RESOURCE/SUBRESOURCE`.
    pub resource: SmolStr,
    /// The namespace.
    pub namespace: SmolStr,
    /// The object's name.
    pub name: SmolStr,
}

/// Why a function did not come to its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    /// It wants to be called again with this among the facts. Calling it twice does no harm.
    Needs(Need),
    /// The request is refused.
    Refused(Box<ApiError>),
}

impl From<ApiError> for Stop {
    fn from(error: ApiError) -> Self {
        Self::Refused(Box::new(error))
    }
}

/// What was found out for one request.
#[derive(Debug, Default)]
pub struct Facts(BTreeMap<Need, Value>);

impl Facts {
    /// Takes the answer to a need.
    pub fn learn(&mut self, need: Need, answer: Value) {
        self.0.insert(need, answer);
    }

    pub(crate) fn get(&self, need: Need) -> Result<&Value, Stop> {
        self.0.get(&need).ok_or(Stop::Needs(need))
    }

    /// Objects of an `apiVersion` and kind.
    pub(crate) fn objects(
        &self,
        (api_version, kind): (&str, &str),
        namespace: &str,
        which: Which,
    ) -> Result<&[Value], Stop> {
        let found = self.get(Need::Objects {
            api_version: api_version.into(),
            kind: kind.into(),
            namespace: namespace.into(),
            which,
        })?;
        Ok(items(found).as_slice())
    }

    pub(crate) fn object(
        &self,
        kind: (&str, &str),
        namespace: &str,
        name: &str,
    ) -> Result<Option<&Value>, Stop> {
        Ok(self.objects(kind, namespace, Which::Named(name.into()))?.first())
    }

    /// The resource of what has an `apiVersion` and a `kind`.
    pub(crate) fn resource(&self, kind: &Value) -> Result<&Value, Stop> {
        self.get(Need::Resource {
            api_version: text(&kind["apiVersion"]).into(),
            kind: text(&kind["kind"]).into(),
        })
    }

    pub(crate) fn allows(&self, access: Access) -> Result<bool, Stop> {
        Ok(self.get(Need::Access(Box::new(access)))?["allowed"] == true)
    }
}
