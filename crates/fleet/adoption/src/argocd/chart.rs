//! Renders a source that is a chart.

use std::sync::Arc;

use machinery::json::{items, list, strings, text};
use machinery::meta;
use serde_json::{Value, json};

use super::source::Builder;
use super::template::flatten;
use super::{given, parse_yaml};
use crate::request::{Output, Rendering, clean};
use crate::scope::Stop;
use crate::{Built, Describe as _};
use fleet_api::helm_values::{Segment, as_map, merge, parse_path, parse_value, set};

const NULLS: &str = "a chart's values.yaml has null values, which Helm 3 and 4 pass to templates differently; check the dry run's changes";

/// Helm's `--set` adds no item to a list for an empty value below that item, as in `list[1].key=`.
fn set_parameter(values: &mut Value, path: &[Segment], value: Value) -> Option<()> {
    let mut at = &*values;
    for (depth, segment) in path.iter().enumerate().filter(|_| value == "") {
        let has_key_below = path[depth..].iter().any(|it| matches!(it, Segment::Key(_)));
        at = match segment {
            Segment::Key(key) => &at[key],
            Segment::Index(index) if has_key_below && at.get(usize::from(*index)).is_none() => {
                return if at.is_null() {
                    set(values, &path[..depth], json!([]))
                } else {
                    Some(())
                };
            }
            Segment::Index(index) => &at[usize::from(*index)],
        };
    }
    set(values, path, value)
}

impl Builder<'_> {
    /// Reads a file of this source, or with `$REF/` of another.
    fn file(&self, written: &str) -> Result<Option<String>, Stop> {
        let reference = written
            .strip_prefix('$')
            .filter(|it| !it.trim_start_matches('{').starts_with("ARGOCD_"))
            .and_then(|it| it.split_once('/'));
        let (checkout, path) = match reference {
            _ if written.contains("://") || written.contains(['*', '?', '[']) => {
                return Err("a URL or pattern is not supported"
                    .remedy("name files of a repository")
                    .into());
            }
            Some((name, path)) => (
                &self
                    .all
                    .iter()
                    .find(|it| it.0 == name)
                    .ok_or_else(|| format!("no source has the ref {name}"))?
                    .1,
                clean(&self.substitute(path)?),
            ),
            None => (self.checkout, self.resolve(&self.substitute(written)?)),
        };
        Ok(checkout.read(vec![path])?.pop().flatten())
    }

    /// Also returns [`Rendering::integers`].
    fn values(&self) -> Result<(Value, Vec<String>), Stop> {
        let (helm, mut values) = (&self.source["helm"], json!({}));
        let (defaults, chart) = (self.document("values.yaml"), self.document("Chart.yaml")?);
        let (defaults, has_null) = (defaults?, |it: &Value| {
            flatten(it).values().any(|it| it == "<nil>")
        });
        if has_null(&defaults) {
            self.checkout.log.borrow_mut().warnings.push(NULLS.to_owned());
        }
        // In Helm 4, a null removes a subchart's default only if it is passed in. In Helm 3, the parent's defaults can do that too.
        for it in items(&chart["dependencies"]) {
            let name = given(&it["alias"]).unwrap_or(text(&it["name"]));
            if has_null(&defaults[name]) {
                values[name] = defaults[name].clone();
            }
        }
        let parse = |content: &str| parse_yaml(content).ok().and_then(as_map);
        // Collecting them requests all at once.
        for (name, content) in Vec::from_iter(strings(&helm["valueFiles"]).map(|it| (it, self.file(it)))) {
            let parsed = content.and_then(|content| match content {
                Some(it) => Ok(parse(&it).ok_or("it is not a YAML map")?),
                None if helm["ignoreMissingValueFiles"] == true => Ok(json!({})),
                None => Err("not found in the repository".into()),
            });
            merge(&mut values, &parsed.in_file(name).at("valueFiles")?);
        }
        let inline = if helm["valuesObject"].is_null() {
            parse(text(&helm["values"]))
        } else {
            as_map(helm["valuesObject"].clone())
        };
        merge(&mut values, &inline.ok_or("it is not a YAML map").at("values")?);
        let mut integers = Vec::<String>::new();
        let mut parameters = Vec::from_iter(items(&helm["parameters"]));
        parameters.sort_by_key(|it| it["forceString"] == true);
        for it in parameters.into_iter().chain(items(&helm["fileParameters"])) {
            let field = format!("parameter {}", it["name"]);
            let failed = |problem: &str| problem.at(&field);
            let value = if let Some(path) = it["path"].as_str() {
                json!(
                    self.file(path)
                        .at(&field)?
                        .ok_or(failed("its file is not in the repository"))?
                )
            } else {
                let written = self.substitute(text(&it["value"])).at(&field)?;
                let escaped = if written.starts_with('{') {
                    written
                } else {
                    written.replace("\\,", ",").replace(',', "\\,")
                };
                parse_value(&escaped, it["forceString"] == true)
                    .ok_or(failed("its braces do not form a list"))?
            };
            let name = text(&it["name"]);
            integers.retain(|it| {
                !it.strip_prefix(name)
                    .is_some_and(|it| it.starts_with(['=', '.', '[']))
            });
            integers.extend(value.as_i64().map(|it| format!("{name}={it}")));
            integers.extend(
                items(&value)
                    .enumerate()
                    .filter_map(|it| Some(format!("{name}[{}]={}", it.0, it.1.as_i64()?))),
            );
            parse_path(name)
                .and_then(|it| set_parameter(&mut values, &it, value))
                .ok_or(failed("it is not a path in the values, such as a.b[0].c"))?;
        }
        Ok((values, integers))
    }

    pub(super) fn chart(&self) -> Result<Arc<Built>, Stop> {
        let helm = &self.source["helm"];
        let (values, integers) = self.values()?;
        let mut rendering = Rendering {
            owner: meta::namespaced_name(self.checkout.scope.root),
            name: given(&helm["releaseName"])
                .unwrap_or(meta::name(self.application))
                .to_owned(),
            namespace: given(&helm["namespace"])
                .or(given(&self.application["spec"]["destination"]["namespace"]))
                .unwrap_or("default")
                .to_owned(),
            values: values.into(),
            integers,
            skips_crds: helm["skipCrds"] == true,
            capabilities: None,
        };
        let built = self
            .checkout
            .build(&self.path, Output::Rendered(rendering.clone()))?;
        if !built.needs_capabilities {
            return Ok(built);
        }
        let reported = self
            .cluster
            .map(|cluster| {
                cluster
                    .capabilities
                    .as_ref()
                    .map_err(|it| it.as_str().within(format!("cluster {}", cluster.name)))
            })
            .transpose()?;
        let reported = reported.map_or(&Value::Null, |it| it);
        let apis = Some(list(&helm["apiVersions"]))
            .filter(|it| !it.is_empty())
            .unwrap_or(list(&reported[1]));
        // Argo CD leaves out a vendor's suffix.
        let version = given(&helm["kubeVersion"])
            .or(reported[0].as_str())
            .and_then(|it| it.split(['-', '+']).next());
        rendering.capabilities = Some(json!([version, apis]).into());
        self.checkout.build(&self.path, Output::Rendered(rendering))
    }
}

/// The results are those of `helm template --set`.
#[test]
fn an_empty_parameter_adds_no_item_to_a_list() {
    for (before, name, value, expected) in [
        ("{}", "a[1].x", "", "{a: []}"),
        ("{}", "a[1].x", "v", "{a: [null, {x: v}]}"),
        ("{a: [{x: v}]}", "a[1].x", "", "{a: [{x: v}]}"),
        ("{a: [{x: v}]}", "a[0].x", "", "{a: [{x: ''}]}"),
        ("{}", "a[1]", "", "{a: [null, '']}"),
        ("{}", "a.b", "", "{a: {b: ''}}"),
    ] {
        let mut values = parse_yaml(before).unwrap();
        set_parameter(&mut values, &parse_path(name).unwrap(), json!(value)).unwrap();
        assert_eq!(values, parse_yaml(expected).unwrap(), "{before} {name}={value}");
    }
}
