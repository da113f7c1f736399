//! Matches requests to webhooks, policies and bindings by rules and selectors, before any expression runs.

use machinery::ApiError;
use machinery::selector::LabelSelector;
use serde_json::Value;

use crate::json::{items, text};
use crate::{Attributes, Endpoint, Facts, Operation, Request, Stop};

/// Rules and selectors.
#[derive(Debug)]
pub struct Matcher {
    /// `None` stands for every resource.
    rules: Option<Vec<Value>>,
    excluded: Vec<Value>,
    is_exact: bool,
    namespaces: LabelSelector,
    objects: LabelSelector,
}

impl Matcher {
    /// Builds a matcher from `MatchResources`. Without rules it matches every resource.
    pub(crate) fn from_match_resources(resources: &Value) -> Self {
        // An invalid selector matches everything, so that no request bypasses admission.
        let selector = |field| {
            let parsed = resources
                .get(field)
                .and_then(|value| LabelSelector::from_value(value).ok());
            parsed.unwrap_or_else(LabelSelector::everything)
        };
        Self {
            rules: resources["resourceRules"]
                .as_array()
                .filter(|rules| !rules.is_empty())
                .cloned(),
            excluded: items(&resources["excludeResourceRules"]).cloned().collect(),
            is_exact: resources["matchPolicy"] == "Exact",
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// Builds a webhook's matcher. Without rules it matches nothing.
    pub(crate) fn from_webhook(webhook: &Value) -> Self {
        Self {
            rules: Some(items(&webhook["rules"]).cloned().collect()),
            ..Self::from_match_resources(webhook)
        }
    }

    /// Whether the request may match, ignoring its objects. Admission configuration never matches, so that a broken one
    /// can be repaired.
    pub fn may_match(&self, request: &Request<'_>) -> bool {
        request.group != crate::GROUP
            && self
                .rules
                .as_ref()
                .is_none_or(|rules| rules.iter().any(|rule| rule_matches(rule, request)))
    }

    /// Returns whether [`Self::may_match`] is the same for both matchers, for every request.
    pub fn has_same_rules(&self, other: &Self) -> bool {
        self.rules == other.rules
    }

    /// Returns the index of the matching endpoint, if any.
    ///
    /// # Errors
    /// Needs the request's Namespace if there is a namespace selector, and denies the request if it does not exist.
    pub fn matches(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
        facts: &Facts,
    ) -> Result<Option<usize>, Stop> {
        let request = &attributes.request;
        // The namespace selector is cheaper than the rules. Its error is reported only if everything else matches.
        let selects_namespace = self.selects_namespace(request, object, facts);
        if matches!(selects_namespace, Ok(false)) {
            return Ok(None);
        }
        let endpoint = self
            .rules
            .as_ref()
            .map_or(Some(0), |rules| self.matching_endpoint(rules, attributes));
        let matches = endpoint.is_some()
            && self.may_match(request)
            && self.matching_endpoint(&self.excluded, attributes).is_none()
            && (matches_object_selector(&self.objects, object)
                || matches_object_selector(&self.objects, request.old))
            && selects_namespace?;
        Ok(endpoint.filter(|_| matches))
    }

    /// Returns the requested endpoint if a rule matches it, else the first equivalent endpoint that does.
    fn matching_endpoint(&self, rules: &[Value], attributes: &Attributes<'_>) -> Option<usize> {
        let matches_group_version = |rule: &Value, endpoint: &Endpoint<'_>| {
            matches_any(&rule["apiGroups"], endpoint.group)
                && matches_any(&rule["apiVersions"], endpoint.version)
        };
        let rules = rules
            .iter()
            .filter(|rule| rule_matches(rule, &attributes.request));
        let indexes = rules.filter_map(|rule| {
            attributes
                .endpoints
                .iter()
                .position(|endpoint| matches_group_version(rule, endpoint))
        });
        indexes
            .min_by_key(|index| *index > 0)
            .filter(|index| *index == 0 || !self.is_exact)
    }

    fn selects_namespace(&self, request: &Request<'_>, object: &Value, facts: &Facts) -> Result<bool, Stop> {
        if request.is_namespace() {
            let sets_labels = request.operation != Operation::Delete && request.subresource.is_empty();
            return Ok(matches_object_selector(
                &self.namespaces,
                if sets_labels { object } else { request.old },
            ));
        }
        Ok(self.namespaces.is_everything()
            || request.namespace.is_empty()
            || matches_object_selector(&self.namespaces, namespace(request, facts)?))
    }
}

/// Returns the request's Namespace; null for a cluster-scoped request.
pub(crate) fn namespace<'a>(request: &Request<'_>, facts: &'a Facts) -> Result<&'a Value, Stop> {
    if request.namespace.is_empty() {
        return Ok(&Value::Null);
    }
    let object = facts.object(("v1", "Namespace"), "", request.namespace)?;
    Ok(object.ok_or_else(|| ApiError::not_found("", "namespaces", request.namespace))?)
}

/// An object that cannot have labels matches only the empty selector.
fn matches_object_selector(selector: &LabelSelector, object: &Value) -> bool {
    selector.is_everything()
        || object
            .get("metadata")
            .is_some_and(|metadata| selector.matches_labels(&metadata["labels"]))
}

fn matches_any(patterns: &Value, value: &str) -> bool {
    items(patterns).any(|pattern| pattern == "*" || pattern == value)
}

/// Whether a rule matches a request, ignoring group and version.
fn rule_matches(rule: &Value, request: &Request<'_>) -> bool {
    let is_resource = |pattern: &str| {
        let (resource, subresource) = pattern.split_once('/').unwrap_or((pattern, ""));
        ["*", request.resource].contains(&resource) && ["*", request.subresource].contains(&subresource)
    };
    let other_scope = if request.namespace.is_empty() {
        "Namespaced"
    } else {
        "Cluster"
    };
    let mut names = items(&rule["resourceNames"]);
    items(&rule["resources"]).map(text).any(is_resource)
        && matches_any(&rule["operations"], request.operation.as_str())
        && rule["scope"] != other_scope
        && (names.len() == 0 || names.any(|name| name == request.name))
}
