//! Keeps `docs/kinds.md` current: the records of this crate, set against which rules Kubernetes has.

use machinery::builtin::{Resource, resources};

use crate::{Generation, Strategy};

/// A sort of rules. Lists of resources are their plurals, between blanks.
struct Column {
    title: &'static str,
    meaning: &'static str,
    is_done: fn(&Strategy) -> bool,
    /// The resources for which Kubernetes 1.34 has such rules.
    original: Among,
    /// Those whose rules of this sort are not where `is_done` looks: in another hook, or in the server.
    elsewhere: &'static str,
}

enum Among {
    Only(&'static str),
    AllBut(&'static str),
}

const COLUMNS: [Column; 8] = [
    Column {
        title: "defaults",
        meaning: "unset fields get default values",
        is_done: |rules| rules.default.is_some(),
        original: Among::Only(
            "apiservices clusterrolebindings cronjobs csidrivers customresourcedefinitions daemonsets \
             deployments endpoints endpointslices flowschemas horizontalpodautoscalers ingressclasses jobs \
             limitranges mutatingwebhookconfigurations namespaces networkpolicies nodes \
             persistentvolumeclaims persistentvolumes pods podtemplates priorityclasses \
             prioritylevelconfigurations replicasets replicationcontrollers resourceclaims \
             resourceclaimtemplates rolebindings secrets services statefulsets storageclasses \
             validatingadmissionpolicies validatingadmissionpolicybindings validatingwebhookconfigurations \
             volumeattachments",
        ),
        elsewhere: "",
    },
    Column {
        title: "preparation",
        meaning: "the server sets fields, or drops those of disabled features",
        is_done: |rules| rules.create.is_some() || rules.update.is_some() || rules.update_status.is_some(),
        original: Among::Only(
            "apiservices certificatesigningrequests cronjobs csidrivers customresourcedefinitions \
             daemonsets deployments deviceclasses endpointslices horizontalpodautoscalers jobs leases \
             limitranges namespaces nodes persistentvolumeclaims persistentvolumes pods podtemplates \
             replicasets replicationcontrollers resourceclaims resourceclaimtemplates resourceslices \
             serviceaccounts services statefulsets volumeattachments",
        ),
        elsewhere: "",
    },
    Column {
        title: "validation",
        meaning: "invalid values are rejected",
        is_done: |rules| rules.validate.is_some(),
        original: Among::AllBut("componentstatuses selfsubjectreviews serviceaccounts"),
        elsewhere: "bindings selfsubjectrulesreviews tokenreviews",
    },
    Column {
        title: "immutability",
        meaning: "updates of immutable fields are rejected",
        is_done: |rules| rules.validate_update.is_some(),
        original: Among::Only(
            "clusterrolebindings configmaps controllerrevisions csidrivers csinodes csistoragecapacities \
             customresourcedefinitions daemonsets deployments endpointslices events ingressclasses \
             ipaddresses jobs nodes persistentvolumeclaims persistentvolumes pods priorityclasses \
             replicasets resourceclaims resourceclaimtemplates resourcequotas resourceslices rolebindings \
             runtimeclasses secrets servicecidrs services statefulsets storageclasses volumeattachments \
             volumeattributesclasses",
        ),
        elsewhere: "customresourcedefinitions",
    },
    Column {
        title: "status",
        meaning: "an invalid status is rejected",
        is_done: |rules| rules.validate_status.is_some(),
        original: Among::Only(
            "apiservices certificatesigningrequests customresourcedefinitions daemonsets deployments \
             flowschemas horizontalpodautoscalers ingresses jobs namespaces nodes persistentvolumeclaims \
             poddisruptionbudgets pods prioritylevelconfigurations replicasets replicationcontrollers \
             resourceclaims resourcequotas services statefulsets validatingadmissionpolicies \
             volumeattachments",
        ),
        elsewhere: "",
    },
    Column {
        title: "warnings",
        meaning: "deprecated or risky values return a warning",
        is_done: |rules| rules.warn.is_some() || rules.warn_status.is_some(),
        original: Among::Only(
            "cronjobs csistoragecapacities customresourcedefinitions daemonsets deployments endpoints \
             endpointslices ingresses jobs networkpolicies nodes persistentvolumeclaims persistentvolumes \
             pods podtemplates replicasets replicationcontrollers runtimeclasses secrets serviceaccounts \
             services statefulsets storageclasses",
        ),
        elsewhere: "",
    },
    Column {
        title: "generation",
        meaning: "`metadata.generation` counts changes",
        is_done: |rules| !matches!(rules.generation, Generation::None),
        original: Among::Only(
            "cronjobs csidrivers customresourcedefinitions daemonsets deployments deviceclasses \
             endpointslices flowschemas ingressclasses ingresses jobs mutatingwebhookconfigurations \
             networkpolicies poddisruptionbudgets pods podtemplates priorityclasses \
             prioritylevelconfigurations replicasets replicationcontrollers resourceslices statefulsets \
             validatingadmissionpolicies validatingadmissionpolicybindings validatingwebhookconfigurations",
        ),
        elsewhere: "",
    },
    Column {
        title: "conversion",
        meaning: "the same objects are served in two versions",
        is_done: |rules| rules.convert.is_some(),
        original: Among::Only("events horizontalpodautoscalers"),
        elsewhere: "",
    },
];

const HEAD: &str = "\
# The rules of each built-in kind

Generated from the records in `crates/kube/strategy` by `UPDATE_EXPECT=1 cargo test -p strategy`; do not edit.

`done`: the embedded API server has such rules for the kind. `-`: Kubernetes 1.34, with its default feature gates, has
none. `not done`: Kubernetes has them, but they are not implemented. `tests/differential` checks that the responses are
the same; known differences are in [differences.md](differences.md). Every kind has its metadata and the types of its
fields checked, and a `status` subresource keeps spec and status apart.
";

impl Column {
    fn cell(&self, resource: &Resource) -> &'static str {
        let is_in = |list: &str| list.split(' ').any(|plural| plural == resource.plural);
        let exists = match self.original {
            Among::Only(list) => is_in(list),
            Among::AllBut(list) => !is_in(list),
        };
        // Events of both groups are the same objects.
        let group = if resource.plural == "events" {
            ""
        } else {
            resource.group
        };
        match (
            exists,
            (self.is_done)(crate::of(group, resource.plural)) || is_in(self.elsewhere),
        ) {
            (false, _) => "-",
            (true, true) => "done",
            (true, false) => "**not done**",
        }
    }
}

#[test]
fn the_page_of_kinds_is_current() {
    let mut lines = vec![HEAD.to_owned()];
    lines.extend(COLUMNS.map(|column| format!("- {}: {}", column.title, column.meaning)));
    let titles = COLUMNS.map(|column| column.title).join(" | ");
    lines.push(format!("\n| kind | version | {titles} | subresources |"));
    lines.push(format!("|{}", "---|".repeat(COLUMNS.len() + 3)));
    for resource in resources() {
        let version = machinery::resource::join_api_version(resource.group, resource.version);
        let cells = COLUMNS.map(|column| column.cell(resource)).join(" | ");
        let subresources: Vec<&str> = resource.subresources.iter().map(|one| one.name).collect();
        lines.push(format!(
            "| {} | {version} | {cells} | {} |",
            resource.kind,
            subresources.join(", ")
        ));
    }
    expect_test::expect_file![concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/kinds.md")]
        .assert_eq(&(lines.join("\n") + "\n"));
}

#[test]
fn the_page_names_only_resources_that_are_served() {
    for Column {
        original: Among::Only(list) | Among::AllBut(list),
        elsewhere,
        ..
    } in COLUMNS
    {
        for plural in list.split(' ').chain(elsewhere.split_whitespace()) {
            assert!(
                resources().iter().any(|resource| resource.plural == plural),
                "{plural}"
            );
        }
    }
}
