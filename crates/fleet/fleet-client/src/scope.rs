//! Determines the namespaces that a command acts on.

use machinery::ApiResource;

use crate::Error;

/// The namespace flags of a command line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Namespaces {
    /// No flag: the context's namespace is used.
    #[default]
    FromContext,
    /// `--namespace`. Objects that name another namespace are rejected.
    Explicit(String),
    /// `--all-namespaces`.
    All,
}

/// The namespaces that a command acts on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    flag: Namespaces,
    context_namespace: String,
}

impl Scope {
    pub fn new(flag: Namespaces, context_namespace: String) -> Self {
        Self {
            flag,
            context_namespace,
        }
    }

    /// Returns the namespace for one object, which may name one itself.
    pub fn namespace_for<'a>(
        &'a self,
        resource: &ApiResource,
        object_namespace: &'a str,
    ) -> Result<Option<&'a str>, Error> {
        if !resource.namespaced {
            return Ok(None);
        }
        match &self.flag {
            Namespaces::Explicit(name) if !object_namespace.is_empty() && object_namespace != name => {
                Err(Error::Usage(format!(
                    "the object's namespace {object_namespace:?} does not match --namespace {name:?}"
                )))
            }
            Namespaces::FromContext | Namespaces::Explicit(_) | Namespaces::All
                if !object_namespace.is_empty() =>
            {
                Ok(Some(object_namespace))
            }
            Namespaces::FromContext => Ok(Some(&self.context_namespace)),
            Namespaces::Explicit(name) => Ok(Some(name)),
            Namespaces::All => Err(Error::Usage(format!(
                "{} cannot be addressed by name across all namespaces; use --namespace instead of --all-namespaces",
                resource.plural
            ))),
        }
    }

    /// Whether the command or its context names a namespace.
    pub fn is_explicit(&self) -> bool {
        matches!(self.flag, Namespaces::Explicit(_)) || self.context_namespace != "default"
    }

    pub fn context_namespace(&self) -> &str {
        &self.context_namespace
    }

    /// Returns the namespace in which objects are listed; `None` for all.
    pub fn list_namespace(&self, resource: &ApiResource) -> Option<&str> {
        match &self.flag {
            _ if !resource.namespaced => None,
            Namespaces::FromContext => Some(&self.context_namespace),
            Namespaces::Explicit(name) => Some(name),
            Namespaces::All => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_context_is_a_default_and_the_flag_is_enforced() {
        let namespaced = ApiResource::namespaced("shadow", "v1alpha1", "deployments", "Deployment");
        let cluster = ApiResource::cluster("shadow", "v1alpha1", "namespaces", "Namespace");
        let name = || Namespaces::Explicit("a".into());
        for (flag, object_namespace, expected, listed) in [
            (Namespaces::FromContext, "", Ok("shop"), Some("shop")),
            (Namespaces::FromContext, "b", Ok("b"), Some("shop")),
            (name(), "", Ok("a"), Some("a")),
            (name(), "a", Ok("a"), Some("a")),
            (name(), "b", Err("does not match"), Some("a")),
            (Namespaces::All, "", Err("--namespace"), None),
            (Namespaces::All, "b", Ok("b"), None),
        ] {
            let scope = Scope::new(flag, "shop".into());
            match (scope.namespace_for(&namespaced, object_namespace), expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found, Some(expected)),
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                (found, _) => panic!("{scope:?} {object_namespace:?}: {found:?}"),
            }
            assert_eq!(scope.list_namespace(&namespaced), listed, "{scope:?}");
            assert_eq!(scope.namespace_for(&cluster, "").unwrap(), None);
            assert_eq!(scope.list_namespace(&cluster), None);
        }
    }
}
