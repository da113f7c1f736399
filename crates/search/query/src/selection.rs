//! Which resources an entry of `syncResources` selects. The sync controller and the generated RBAC rules share this
//! code, so that they agree.

use machinery::ApiResource;

use crate::Pattern;

/// Whether `name` is `*`, or the resource's plural or kind in any case.
pub fn matches_name(resource: &ApiResource, name: &str) -> bool {
    name == "*" || name.eq_ignore_ascii_case(&resource.plural) || name.eq_ignore_ascii_case(&resource.kind)
}

/// Whether a pattern of `excludeResources` matches the resource's plural, with or without its group, or its kind.
pub fn is_excluded(resource: &ApiResource, pattern: &str) -> bool {
    let pattern = Pattern::glob(&pattern.to_ascii_lowercase());
    let qualified = format!("{}.{}", resource.plural, resource.group);
    let names = [
        &*resource.plural,
        &resource.kind.to_ascii_lowercase(),
        qualified.trim_end_matches('.'),
    ];
    names.iter().any(|name| pattern.matches(name))
}

/// Whether an entry with this `group`, `resources` and `excludeResources` selects the resource.
pub fn includes(group: &str, names: &[String], excluded: &[String], resource: &ApiResource) -> bool {
    (group == "*" || group == resource.group && names.iter().any(|name| matches_name(resource, name)))
        && !excluded.iter().any(|pattern| is_excluded(resource, pattern))
}
