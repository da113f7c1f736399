//! Keeps `docs/reference/kinds.md` current: compares this crate's strategies with the rules that Kubernetes has.

use machinery::builtin::{Resource, resources};

use crate::{Generation, Strategy};

/// A category of rules. Resources are listed as space-separated plurals.
struct Column {
    title: &'static str,
    meaning: &'static str,
    is_implemented: fn(&Strategy) -> bool,
    /// The resources for which Kubernetes 1.34 has such rules.
    in_kubernetes: ResourceSet,
    /// The resources that have these rules although `is_implemented` returns false. Their rules are implemented in
    /// another hook or in the server.
    implemented_elsewhere: &'static str,
}

enum ResourceSet {
    Only(&'static str),
    AllBut(&'static str),
}

const COLUMNS: [Column; 8] = [
    Column {
        title: "defaults",
        meaning: "unset fields get default values",
        is_implemented: |strategy| strategy.default.is_some(),
        in_kubernetes: ResourceSet::Only(
            "apiservices clusterrolebindings cronjobs csidrivers customresourcedefinitions daemonsets \
             deployments endpoints endpointslices flowschemas horizontalpodautoscalers ingressclasses jobs \
             limitranges mutatingwebhookconfigurations namespaces networkpolicies nodes \
             persistentvolumeclaims persistentvolumes pods podtemplates priorityclasses \
             prioritylevelconfigurations replicasets replicationcontrollers resourceclaims \
             resourceclaimtemplates rolebindings secrets services statefulsets storageclasses \
             validatingadmissionpolicies validatingadmissionpolicybindings validatingwebhookconfigurations \
             volumeattachments",
        ),
        implemented_elsewhere: "",
    },
    Column {
        title: "preparation",
        meaning: "the server sets fields, or drops those of disabled features",
        is_implemented: |strategy| {
            strategy.create.is_some() || strategy.update.is_some() || strategy.update_status.is_some()
        },
        in_kubernetes: ResourceSet::Only(
            "apiservices certificatesigningrequests cronjobs csidrivers customresourcedefinitions \
             daemonsets deployments deviceclasses endpointslices horizontalpodautoscalers jobs leases \
             limitranges namespaces nodes persistentvolumeclaims persistentvolumes pods podtemplates \
             replicasets replicationcontrollers resourceclaims resourceclaimtemplates resourceslices \
             serviceaccounts services statefulsets volumeattachments",
        ),
        implemented_elsewhere: "",
    },
    Column {
        title: "validation",
        meaning: "invalid values are rejected",
        is_implemented: |strategy| strategy.validate.is_some(),
        in_kubernetes: ResourceSet::AllBut("componentstatuses selfsubjectreviews serviceaccounts"),
        implemented_elsewhere: "bindings selfsubjectrulesreviews tokenreviews",
    },
    Column {
        title: "immutability",
        meaning: "updates of immutable fields are rejected",
        is_implemented: |strategy| strategy.validate_update.is_some(),
        in_kubernetes: ResourceSet::Only(
            "clusterrolebindings configmaps controllerrevisions csidrivers csinodes csistoragecapacities \
             customresourcedefinitions daemonsets deployments endpointslices events ingressclasses \
             ipaddresses jobs nodes persistentvolumeclaims persistentvolumes pods priorityclasses \
             replicasets resourceclaims resourceclaimtemplates resourcequotas resourceslices rolebindings \
             runtimeclasses secrets servicecidrs services statefulsets storageclasses volumeattachments \
             volumeattributesclasses",
        ),
        implemented_elsewhere: "customresourcedefinitions",
    },
    Column {
        title: "status",
        meaning: "an invalid status is rejected",
        is_implemented: |strategy| strategy.validate_status.is_some(),
        in_kubernetes: ResourceSet::Only(
            "apiservices certificatesigningrequests customresourcedefinitions daemonsets deployments \
             flowschemas horizontalpodautoscalers ingresses jobs namespaces nodes persistentvolumeclaims \
             poddisruptionbudgets pods prioritylevelconfigurations replicasets replicationcontrollers \
             resourceclaims resourcequotas services statefulsets validatingadmissionpolicies \
             volumeattachments",
        ),
        implemented_elsewhere: "",
    },
    Column {
        title: "warnings",
        meaning: "deprecated or risky values return a warning",
        is_implemented: |strategy| strategy.warn.is_some() || strategy.warn_status.is_some(),
        in_kubernetes: ResourceSet::Only(
            "cronjobs csistoragecapacities customresourcedefinitions daemonsets deployments endpoints \
             endpointslices ingresses jobs networkpolicies nodes persistentvolumeclaims persistentvolumes \
             pods podtemplates replicasets replicationcontrollers runtimeclasses secrets serviceaccounts \
             services statefulsets storageclasses",
        ),
        implemented_elsewhere: "",
    },
    Column {
        title: "generation",
        meaning: "`metadata.generation` counts changes",
        is_implemented: |strategy| !matches!(strategy.generation, Generation::None),
        in_kubernetes: ResourceSet::Only(
            "cronjobs csidrivers customresourcedefinitions daemonsets deployments deviceclasses \
             endpointslices flowschemas ingressclasses ingresses jobs mutatingwebhookconfigurations \
             networkpolicies poddisruptionbudgets pods podtemplates priorityclasses \
             prioritylevelconfigurations replicasets replicationcontrollers resourceslices statefulsets \
             validatingadmissionpolicies validatingadmissionpolicybindings validatingwebhookconfigurations",
        ),
        implemented_elsewhere: "",
    },
    Column {
        title: "conversion",
        meaning: "the same objects are served in two versions",
        is_implemented: |strategy| strategy.convert.is_some(),
        in_kubernetes: ResourceSet::Only("events horizontalpodautoscalers"),
        implemented_elsewhere: "",
    },
];

const PAGE_HEADER: &str = "\
# The rules of each built-in kind

Generated from the records in `crates/kube/builtin-kinds` by `UPDATE_EXPECT=1 cargo test -p builtin-kinds`; do not edit.

`done`: the embedded API server has such rules for the kind. `-`: Kubernetes 1.34, with its default feature gates, has
none. `not done`: Kubernetes has them, but they are not implemented. `tests/differential` checks that the responses are
the same; known differences are in [kube-apiserver.md](kube-apiserver.md). Every kind has its metadata and the types of its
fields checked, and a `status` subresource keeps spec and status apart.
";

impl Column {
    fn cell(&self, resource: &Resource) -> &'static str {
        let is_in = |list: &str| list.split(' ').any(|plural| plural == resource.plural);
        let kubernetes_has_rules = match self.in_kubernetes {
            ResourceSet::Only(list) => is_in(list),
            ResourceSet::AllBut(list) => !is_in(list),
        };
        // Events of both groups are the same objects.
        let group = if resource.plural == "events" {
            ""
        } else {
            resource.group
        };
        match (
            kubernetes_has_rules,
            (self.is_implemented)(crate::for_resource(group, resource.plural))
                || is_in(self.implemented_elsewhere),
        ) {
            (false, _) => "-",
            (true, true) => "done",
            (true, false) => "**not done**",
        }
    }
}

#[test]
fn the_kinds_reference_is_up_to_date() {
    let mut lines = vec![PAGE_HEADER.to_owned()];
    lines.extend(COLUMNS.map(|column| format!("- {}: {}", column.title, column.meaning)));
    let titles = COLUMNS.map(|column| column.title).join(" | ");
    lines.push(format!("\n| kind | version | {titles} | subresources |"));
    lines.push(format!("|{}", "---|".repeat(COLUMNS.len() + 3)));
    for resource in resources() {
        let version = machinery::resource::join_api_version(resource.group, resource.version);
        let cells = COLUMNS.map(|column| column.cell(resource)).join(" | ");
        let subresources: Vec<&str> = resource
            .subresources
            .iter()
            .map(|subresource| subresource.name)
            .collect();
        lines.push(format!(
            "| {} | {version} | {cells} | {} |",
            resource.kind,
            subresources.join(", ")
        ));
    }
    expect_test::expect_file![concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../docs/reference/kinds.md"
    )]
    .assert_eq(&(lines.join("\n") + "\n"));
}

#[test]
fn the_kinds_reference_lists_only_served_resources() {
    for Column {
        in_kubernetes: ResourceSet::Only(list) | ResourceSet::AllBut(list),
        implemented_elsewhere,
        ..
    } in COLUMNS
    {
        for plural in list.split(' ').chain(implemented_elsewhere.split_whitespace()) {
            assert!(
                resources().iter().any(|resource| resource.plural == plural),
                "{plural}"
            );
        }
    }
}
