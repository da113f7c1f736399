//! Builds objects for an owner, and generates their names.

use serde_json::{Value, json};

use crate::snapshot::{name, namespace, uid};

/// A controller owner reference to `owner`.
pub(crate) fn owner_reference(api_version: &str, kind: &str, owner: &Value) -> Value {
    json!({
        "apiVersion": api_version, "kind": kind, "name": name(owner), "uid": uid(owner),
        "controller": true, "blockOwnerDeletion": true,
    })
}

/// A pod from the owner's template.
pub(crate) fn pod_from_template(api_version: &str, kind: &str, owner: &Value, pod_name: &str) -> Value {
    let template = owner
        .pointer("/spec/template")
        .cloned()
        .unwrap_or_else(|| json!({}));
    let mut metadata = template
        .get("metadata")
        .cloned()
        .filter(Value::is_object)
        .unwrap_or_else(|| json!({}));
    metadata["name"] = json!(pod_name);
    metadata["namespace"] = json!(namespace(owner));
    metadata["ownerReferences"] = json!([owner_reference(api_version, kind, owner)]);
    let spec = template.get("spec").cloned().unwrap_or_else(|| json!({}));
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
}

/// A stable hash of a JSON value, for template hashes and derived names.
pub(crate) fn hash(value: &Value, salt: &str) -> u64 {
    clock::fnv1a(value.to_string().bytes().chain(salt.bytes()))
}

/// `length` characters of the alphabet that Kubernetes uses for suffixes, derived from a hash.
pub(crate) fn encode_hash(mut hash: u64, length: usize) -> String {
    const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
    let mut out = String::with_capacity(length);
    for _ in 0..length {
        let index = usize::try_from(hash % 27).expect("below 27");
        out.push(char::from(ALPHABET[index]));
        hash /= 27;
    }
    out
}

/// The first `count` names of the form `<owner>-<5 characters>` that `seed` generates and that are not in use.
pub(crate) fn generate_pod_names(owner: &Value, seed: u64, used_names: &[&str], count: usize) -> Vec<String> {
    (0_u64..)
        .map(|index| {
            format!(
                "{}-{}",
                name(owner),
                encode_hash(hash(&json!(uid(owner)), &format!("{seed} {index}")), 5)
            )
        })
        .filter(|candidate| !used_names.contains(&candidate.as_str()))
        .take(count)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_are_deterministic_and_unused() {
        let owner = json!({"metadata": {"name": "web", "uid": "u1"}});
        let first = generate_pod_names(&owner, 1, &[], 3);
        assert_eq!(first[0], "web-qd25d");
        assert_eq!(generate_pod_names(&owner, 1, &[], 3), first);
        assert_eq!(generate_pod_names(&owner, 1, &[first[0].as_str()], 2), first[1..]);
        let others = generate_pod_names(&owner, 2, &[], 3);
        assert!(others.iter().all(|name| !first.contains(name)), "{others:?}");
        assert!(first.iter().all(|name| name.len() == "web-".len() + 5));
    }
}
