//! Paths in a repository that depend on the cluster, such as `overlays/{{ .cluster.labels.env }}`.

use fleet_api::labels::NODE_PREFIX;
use gotemplate::Template;
use serde_json::Value;

use crate::overrides::scoped::template_data;

/// A part of a path between two slashes.
#[derive(Debug)]
pub struct Segment {
    text: String,
    template: Option<Template>,
}

impl Segment {
    /// Returns its text, unless it is a template.
    pub fn literal(&self) -> Option<&str> {
        self.template.is_none().then_some(&self.text)
    }

    /// Returns whether a template might expand to a name, judging by the text around its actions.
    pub fn may_match(&self, name: &str) -> bool {
        let prefix = self.text.split("{{").next().unwrap_or_default().trim_end();
        let suffix = self.text.rsplit("}}").next().unwrap_or_default().trim_start();
        name.strip_prefix(prefix)
            .is_some_and(|rest| rest.ends_with(suffix))
    }
}

/// A relative path whose segments may be templates.
#[derive(Debug)]
pub struct ClusterPath(Vec<Segment>);

/// Splits at the slashes outside actions. Inside, they are part of a label's key.
fn split(text: &str) -> Vec<&str> {
    let is_in_action = |index: usize| text[..index].rfind("{{") > text[..index].rfind("}}");
    let ends = text
        .match_indices('/')
        .map(|it| it.0)
        .filter(|it| !is_in_action(*it));
    let mut start = 0;
    let segments = ends
        .chain([text.len()])
        .map(|end| &text[std::mem::replace(&mut start, end + 1)..end]);
    segments.filter(|it| !["", "."].contains(it)).collect()
}

impl ClusterPath {
    /// # Errors
    /// If a template is invalid, or reads what a cluster reports about itself and could use to choose another's files.
    pub fn parse(text: &str) -> Result<Self, String> {
        let segment = |text: &str| {
            let template = text.contains("{{").then(|| Template::parse(text)).transpose();
            let template = template.map_err(|error| format!("{text}: {error}"))?;
            let mut reported = [NODE_PREFIX, "kubernetesVersion"].into_iter();
            match reported.find(|it| template.is_some() && text.contains(it)) {
                Some(name) => Err(format!(
                    "a cluster sets {name} itself, and could choose another's files; use a label that is set on the hub"
                )),
                None => Ok(Segment {
                    text: text.to_owned(),
                    template,
                }),
            }
        };
        split(text)
            .into_iter()
            .map(segment)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub fn segments(&self) -> &[Segment] {
        &self.0
    }

    pub fn is_template(&self) -> bool {
        self.0.iter().any(|it| it.template.is_some())
    }

    /// Returns the path for a ManagedCluster, without empty and `.` segments.
    ///
    /// # Errors
    /// If a label is missing, or a template does not yield exactly one segment.
    pub fn expand(&self, cluster: &Value) -> Result<String, String> {
        let mut data = template_data(cluster);
        if let Some(fields) = data["cluster"].as_object_mut() {
            fields.remove("kubernetesVersion");
        }
        if let Some(labels) = data["cluster"]["labels"].as_object_mut() {
            labels.retain(|key, _| !key.starts_with(NODE_PREFIX));
        }
        let expand = |Segment { text, template }: &Segment| {
            let Some(template) = template else {
                return Ok(text.clone());
            };
            let value = template.evaluate_strictly(&data);
            let value = value.map_err(|error| format!("{text}: {}", error.message))?;
            let name = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            if ["", ".", ".."].contains(&&*name) || name.contains(|it: char| it == '/' || it.is_control()) {
                return Err(format!("{text} is {name:?}, which is not one segment of a path"));
            }
            Ok(name)
        };
        Ok(self
            .0
            .iter()
            .map(expand)
            .collect::<Result<Vec<_>, _>>()?
            .join("/"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_expansion_is_one_segment_that_the_cluster_cannot_choose() {
        let labels = json!({"env": "prod", "a.io/zone": "z", "empty": "", "node.clusternet.io/rack": "r"});
        let cluster =
            json!({"metadata": {"name": "one", "labels": labels}, "status": {"k8sVersion": "v1.34.0"}});
        for (text, expected) in [
            ("./overlays//{{ .cluster.labels.env }}/", Ok("overlays/prod")),
            (
                r#"{{ index .cluster.labels "a.io/zone" }}/v-{{ .cluster.name }}.yaml"#,
                Ok("z/v-one.yaml"),
            ),
            ("../{{ 1 }}", Ok("../1")),
            ("{{ .cluster.labels.region }}", Err("region")),
            ("a/{{ .cluster.labels.empty }}", Err("not one segment")),
            (r#"a/{{ ".." }}"#, Err("not one segment")),
            (r#"a/.{{ "." }}"#, Err("not one segment")),
            (r#"{{ "a/b" }}"#, Err("not one segment")),
            (
                r#"{{ index .cluster.labels "node.clusternet.io/rack" }}"#,
                Err("sets node.clusternet.io/ itself"),
            ),
            (
                r#"{{ index .cluster.labels (print "node.cluster" "net.io/rack") }}"#,
                Err("rack"),
            ),
            (
                "{{ .cluster.kubernetesVersion }}",
                Err("sets kubernetesVersion itself"),
            ),
            ("{{ .cluster.name", Err("line 1")),
        ] {
            match (
                ClusterPath::parse(text).and_then(|it| it.expand(&cluster)),
                expected,
            ) {
                (Err(error), Err(part)) => assert!(error.contains(part), "{text}: {error}"),
                (actual, _) => assert_eq!(
                    actual.as_deref().ok(),
                    Some(expected.unwrap()),
                    "{text}: {actual:?}"
                ),
            }
        }
        let path = ClusterPath::parse("values-{{ .cluster.name }}.yaml").unwrap();
        let names = ["values-a.yaml", "values.yaml", "values-a.yml", "Chart.yaml"];
        assert_eq!(
            names.map(|it| path.segments()[0].may_match(it)),
            [true, false, false, false]
        );
    }
}
