//! Matches requests to webhooks, policies and bindings by rules and selectors, before any expression runs.

use machinery::ApiError;
use machinery::selector::LabelSelector;
use serde_json::Value;

use crate::json::{items, text};
use crate::{Attributes, EarlyExit, EquivalentResource, LookupResults, Operation, Request};

/// The resource rules and label selectors of a webhook, a policy or a binding.
#[derive(Debug)]
pub struct Matcher {
    /// `None` stands for every resource.
    rules: Option<Vec<Value>>,
    exclude_rules: Vec<Value>,
    requires_exact_version: bool,
    namespace_selector: LabelSelector,
    object_selector: LabelSelector,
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
            exclude_rules: items(&resources["excludeResourceRules"]).cloned().collect(),
            requires_exact_version: resources["matchPolicy"] == "Exact",
            namespace_selector: selector("namespaceSelector"),
            object_selector: selector("objectSelector"),
        }
    }

    /// Builds a webhook's matcher. Without rules it matches nothing.
    pub(crate) fn from_webhook(webhook: &Value) -> Self {
        Self {
            rules: Some(items(&webhook["rules"]).cloned().collect()),
            ..Self::from_match_resources(webhook)
        }
    }

    /// Returns whether the rules may match the request, without looking at its objects. Requests for the admission
    /// configuration kinds never match, so that a broken webhook or policy can always be repaired.
    pub fn may_match(&self, request: &Request<'_>) -> bool {
        request.group != crate::GROUP
            && self
                .rules
                .as_ref()
                .is_none_or(|rules| rules.iter().any(|rule| rule_matches(rule, request)))
    }

    /// Returns whether both matchers have the same rules. If so, [`Self::may_match`] gives the same answer for both.
    pub fn has_same_rules(&self, other: &Self) -> bool {
        self.rules == other.rules
    }

    /// Matches a request against the rules and selectors. Returns the index of the matching entry in
    /// `attributes.equivalent_resources`, or `None` if the request does not match.
    ///
    /// # Errors
    /// Exits early to look up the Namespace if there is a namespace selector. Denies the request if that Namespace
    /// does not exist.
    pub fn matches(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
        lookups: &LookupResults,
    ) -> Result<Option<usize>, EarlyExit> {
        let request = &attributes.request;
        // Check the namespace selector first, because it is cheaper than the rules. If that check fails with an error,
        // the error is returned only if everything else matches.
        let selects_namespace = self.selects_namespace(request, object, lookups);
        if matches!(selects_namespace, Ok(false)) {
            return Ok(None);
        }
        let index = self
            .rules
            .as_ref()
            .map_or(Some(0), |rules| self.matching_resource_index(rules, attributes));
        let matches = index.is_some()
            && self.may_match(request)
            && self
                .matching_resource_index(&self.exclude_rules, attributes)
                .is_none()
            && (matches_object_selector(&self.object_selector, object)
                || matches_object_selector(&self.object_selector, request.old))
            && selects_namespace?;
        Ok(index.filter(|_| matches))
    }

    /// Returns 0 if a rule matches the requested version, else the index of the first matching equivalent resource.
    fn matching_resource_index(&self, rules: &[Value], attributes: &Attributes<'_>) -> Option<usize> {
        let matches_group_version = |rule: &Value, resource: &EquivalentResource<'_>| {
            matches_any(&rule["apiGroups"], resource.group)
                && matches_any(&rule["apiVersions"], resource.version)
        };
        let rules = rules
            .iter()
            .filter(|rule| rule_matches(rule, &attributes.request));
        let indexes = rules.filter_map(|rule| {
            attributes
                .equivalent_resources
                .iter()
                .position(|resource| matches_group_version(rule, resource))
        });
        indexes
            .min_by_key(|index| *index > 0)
            .filter(|index| *index == 0 || !self.requires_exact_version)
    }

    fn selects_namespace(
        &self,
        request: &Request<'_>,
        object: &Value,
        lookups: &LookupResults,
    ) -> Result<bool, EarlyExit> {
        if request.is_namespace() {
            let sets_labels = request.operation != Operation::Delete && request.subresource.is_empty();
            return Ok(matches_object_selector(
                &self.namespace_selector,
                if sets_labels { object } else { request.old },
            ));
        }
        Ok(self.namespace_selector.is_everything()
            || request.namespace.is_empty()
            || matches_object_selector(&self.namespace_selector, request_namespace(request, lookups)?))
    }
}

/// Returns the request's Namespace; null for a cluster-scoped request.
pub(crate) fn request_namespace<'a>(
    request: &Request<'_>,
    lookups: &'a LookupResults,
) -> Result<&'a Value, EarlyExit> {
    if request.namespace.is_empty() {
        return Ok(&Value::Null);
    }
    let object = lookups.object(("v1", "Namespace"), "", request.namespace)?;
    Ok(object.ok_or_else(|| ApiError::not_found("", "namespaces", request.namespace))?)
}

/// Returns whether an object's labels match the selector. An object without `metadata` cannot have labels, and matches
/// only the empty selector.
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
    let matches_resource = |pattern: &str| {
        let (resource, subresource) = pattern.split_once('/').unwrap_or((pattern, ""));
        ["*", request.resource].contains(&resource) && ["*", request.subresource].contains(&subresource)
    };
    let other_scope = if request.namespace.is_empty() {
        "Namespaced"
    } else {
        "Cluster"
    };
    let mut names = items(&rule["resourceNames"]);
    items(&rule["resources"]).map(text).any(matches_resource)
        && matches_any(&rule["operations"], request.operation.as_str())
        && rule["scope"] != other_scope
        && (names.len() == 0 || names.any(|name| name == request.name))
}
