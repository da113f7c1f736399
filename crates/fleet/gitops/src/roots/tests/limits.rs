//! A root past its limit is refused as a whole.

use super::argocd::{app, fields, list, set};
use super::*;

/// Checks that a root has exactly `count` definitions.
async fn check(spec: &str, directories: &[(&str, String)], count: usize) {
    let mut hub = Hub {
        spec: fields(spec),
        ..Hub::default()
    };
    for max in (0..=count).rev() {
        hub.expander.max_definitions = Some(max);
        let error = hub.try_plan(directories).await.err().map(|it| it.cause);
        let expected = format!("the root has more than {max} definitions, so none of them is applied");
        assert_eq!(error, (max < count).then_some(expected), "{directories:?}");
    }
}

#[tokio::test]
async fn a_root_of_flux_with_too_many_definitions_is_refused() {
    let all = |names: &str| String::from_iter(names.split(' ').map(|it| ks(it, "")));
    let parent = |name| ks(name, "path: nested");
    let release = object(
        "helm.toolkit.fluxcd.io/v2",
        "HelmRelease",
        "x",
        json!({"spec": {}}),
    );
    for (a, b, count) in [
        (all("x y z"), all("x y z"), 3),
        (all("x y"), all("v w"), 4),
        (all("x") + &release, all("x"), 2),
        (parent("p"), parent("p"), 3),
        (parent("p"), all("x"), 4),
        (parent("p") + &parent("q"), all("m"), 6),
        (ks("p", "path: nested, suspend: true"), all("m"), 3),
    ] {
        check("", &[("c/a", a), ("c/b", b), ("nested", all("m n"))], count).await;
    }
}

#[tokio::test]
async fn a_root_of_argocd_with_too_many_definitions_is_refused() {
    let local = |name, path| app(name, path, "in-cluster", "");
    let central = "format: argocd, path: top, argocd: {inCluster: a}";
    for (top, count) in [
        (local("x", "map") + &local("y", "map"), 2),
        (local("p", "nested"), 2),
        (set(&list("a b"), ""), 3),
    ] {
        check(central, &[("top", top), ("nested", local("x", "map"))], count).await;
    }
    for (other, count) in [("x", 1), ("y", 2)] {
        let directories = [("c/a", local("x", "map")), ("c/b", local(other, "map"))];
        check("format: argocd", &directories, count).await;
    }
}
