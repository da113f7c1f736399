//! The `import test` command: shows what import policies would do with objects from files.

use std::io::Write;

use import::ExplainOptions;
use serde_json::Value;

use crate::{Error, Source, read};

/// The files of `tombolo import test`.
#[derive(Debug, Clone)]
pub struct ImportFiles {
    /// ClusterImportPolicies. RBAC objects beside them are skipped.
    pub policies: Vec<Source>,
    /// Objects of the policies' source resource.
    pub sources: Vec<Source>,
    /// Objects that the policies' references may name.
    pub references: Vec<Source>,
}

/// Explains each policy for each source object.
///
/// # Errors
/// When a file cannot be read or has no object; [`Error::Failed`] if a policy is invalid or a template fails.
pub fn import_test(files: &ImportFiles, options: ExplainOptions, out: &mut dyn Write) -> Result<(), Error> {
    let mut policies = read_non_empty("--filename", &files.policies)?;
    // A policy's file may also grant its permissions. A file with nothing else fails below.
    let is_rbac = |object: &Value| machinery::meta::gvk(object).group == "rbac.authorization.k8s.io";
    if !policies.iter().all(is_rbac) {
        policies.retain(|object| !is_rbac(object));
    }
    let sources = read_non_empty("--source", &files.sources)?;
    let references = read(&files.references)?;
    let mut failed = Vec::new();
    for (index, policy) in policies.iter().enumerate() {
        let explanation = import::explain(policy, &sources, &references, options);
        write!(out, "{}{}", if index == 0 { "" } else { "\n" }, explanation.text)?;
        if !explanation.valid {
            failed.push(format!("{:?}", machinery::meta::name(policy)));
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "the test failed for policy {}",
        failed.join(", ")
    )))
}

fn read_non_empty(flag: &str, files: &[Source]) -> Result<Vec<Value>, Error> {
    let objects = read(files)?;
    if objects.is_empty() {
        return Err(Error::Usage(format!("the files of {flag} contain no objects")));
    }
    Ok(objects)
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: &str = include_str!("../../../../examples/search/clusternet-policy.yaml");
    const MEMBER: &str = "{apiVersion: clusters.clusternet.io/v1beta1, kind: ManagedCluster, \
                          metadata: {namespace: ns, name: a}, status: {readyz: true}}";
    const SECRET: &str = "{apiVersion: v1, kind: Secret, metadata: {namespace: ns, name: child-cluster-deployer}, \
                          stringData: {token: t, ca.crt: c, apiserver-advertise-url: 'https://a'}}";

    fn run(policy: &str, source: &str) -> (Result<(), Error>, String) {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).unwrap();
            vec![Source::Path(dir.path().join(name))]
        };
        let files = ImportFiles {
            policies: file("p", policy),
            sources: file("s", source),
            references: file("r", SECRET),
        };
        let mut out = Vec::new();
        (
            import_test(&files, ExplainOptions::default(), &mut out),
            String::from_utf8(out).unwrap(),
        )
    }

    #[test]
    fn prints_the_cluster_or_fails_with_the_reason() {
        let (result, text) = run(POLICY, MEMBER);
        assert!(
            result.is_ok() && text.contains("apiserver: https://a"),
            "{result:?} {text}"
        );
        let (result, text) = run(&POLICY.replace("b64dec", "nope"), MEMBER);
        assert!(
            matches!(result, Err(Error::Failed(_))) && text.contains("spec.template: line 3"),
            "{text}"
        );
        let (_, only_rbac) = POLICY.split_once("---").unwrap();
        assert!(matches!(run(only_rbac, MEMBER).0, Err(Error::Failed(_))));
        assert!(matches!(run(POLICY, "").0, Err(Error::Usage(_))));
    }
}
