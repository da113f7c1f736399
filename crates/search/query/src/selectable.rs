//! Translates a field selector requirement into a test. The selectable fields of built-in kinds mean what they mean to
//! kube-apiserver: an absent one has its zero value, and some are aliases of other paths.

use crate::{Condition, FieldPath, Filter, Pattern, Test};

/// Pairs of a zero value and the space-separated selectable fields that have this value when they are absent.
const ZERO_VALUES: [(&str, &str); 3] = [
    ("false", "spec.hostNetwork spec.unschedulable"),
    ("0", "status.replicas status.successful"),
    (
        "",
        "involvedObject.apiVersion involvedObject.fieldPath involvedObject.kind involvedObject.name \
         involvedObject.namespace involvedObject.resourceVersion involvedObject.uid reason reportingComponent source \
         spec.clusterIP spec.driver spec.host spec.nodeName spec.restartPolicy spec.schedulerName \
         spec.serviceAccountName spec.signerName spec.type status.nominatedNodeName status.phase status.podIP type",
    ),
];

pub(crate) fn to_test(key: &str, condition: Condition) -> Result<Test, String> {
    let zero_value = ZERO_VALUES
        .iter()
        .find(|(_, keys)| keys.split(' ').any(|it| it == key));
    let (Some((zero_value, _)), Condition::OneOf(values)) = (zero_value, &condition) else {
        return Ok(Test::field(FieldPath::read(key)?, condition));
    };
    // The first of these paths that an object has is compared.
    let paths: &[&str] = match key {
        "source" => &["source.component", "reportingComponent", key],
        "spec.host" => &[key, "spec.nodeName"],
        "status.successful" => &[key, "status.succeeded"],
        _ => &[key],
    };
    let (mut earlier_paths_absent, mut alternatives) = (Vec::new(), Vec::new());
    for path in paths {
        let path = FieldPath::read(path)?;
        let matches = Test::Field(path.clone(), condition.clone()).into();
        alternatives.push(Filter::all([&earlier_paths_absent[..], &[matches]].concat()));
        earlier_paths_absent.push(!Filter::from(Test::Field(path, Condition::Exists)));
    }
    if Pattern::any_matches(values, zero_value) {
        alternatives.push(Filter::all(earlier_paths_absent));
    }
    Ok(<[Filter; 1]>::try_from(alternatives).map_or_else(Test::Any, |[only]| only.test))
}
