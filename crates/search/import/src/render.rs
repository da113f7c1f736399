//! The templates of a policy as Clusterpedia evaluates them, with errors that name the field.

use clock::{Random, SeededRandom};
use gotemplate::{Inputs, Template};
use jiff::Timestamp;
use machinery::meta;
use serde_json::{Value, json};

/// The data available to templates.
#[derive(Clone)]
pub(crate) struct TemplateData {
    data: Value,
    now: Timestamp,
}

impl TemplateData {
    pub(crate) fn new(source: &Value, now: Timestamp) -> Self {
        // Truncate to whole seconds. Otherwise a template that prints the time would cause another patch after each
        // patch.
        let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
        Self {
            data: json!({"source": source, "references": {}}),
            now,
        }
    }

    pub(crate) fn add_reference(&mut self, key: &str, object: &Value) {
        self.data["references"][key] = object.clone();
    }

    /// Renders a field although some references are missing; `None` if it fails or depends on one of them.
    ///
    /// A missing key renders as an empty string, which a condition could mistake for a real value. So the field is
    /// rendered a second time with a scalar in place of each missing reference. If the field depends on the reference,
    /// reading a key below the scalar fails, or testing for its presence gives a different result.
    pub(crate) fn render_if_independent_of(
        &self,
        missing: &[&str],
        path: &str,
        text: &str,
    ) -> Option<String> {
        let mut probe = self.clone();
        for key in missing {
            probe.add_reference(key, &json!(1));
        }
        let rendered = render(path, text, self).ok()?;
        (render(path, text, &probe).ok()? == rendered).then_some(rendered)
    }
}

pub(crate) struct TemplateField<'a> {
    path: &'a str,
    text: &'a str,
    template: Template,
}

impl<'a> TemplateField<'a> {
    /// `path` is below `spec`.
    pub(crate) fn parse(path: &'a str, text: &'a str) -> Result<Self, String> {
        let template = Template::parse(text).map_err(|error| format!("spec.{path}: {error}"))?;
        Ok(Self { path, text, template })
    }

    pub(crate) fn render(&self, template_data: &TemplateData) -> Result<String, String> {
        // The same source gets the same random values at every reconcile, or names and patches would never converge.
        let random = SeededRandom::named(0, meta::uid(&template_data.data["source"]));
        let inputs = Inputs {
            now: template_data.now,
            random: &|bytes| random.fill(bytes),
        };
        self.template
            .render_missing_as_empty(&template_data.data, inputs)
            .map_err(|mut error| {
                // Only the template function `fail` can put object data, which may be a credential, into an error.
                if error
                    .message
                    .strip_prefix("fail: ")
                    .is_some_and(|text| !self.text.contains(text))
                {
                    "fail: (the message is not shown, because it is not a constant)"
                        .clone_into(&mut error.message);
                }
                format!("spec.{}: {error}", self.path)
            })
    }
}

pub(crate) fn render(path: &str, text: &str, template_data: &TemplateData) -> Result<String, String> {
    TemplateField::parse(path, text)?.render(template_data)
}

/// Clusterpedia's rule for selectors and conditions.
pub(crate) fn is_true(rendered: &str) -> bool {
    rendered.trim().eq_ignore_ascii_case("true")
}

/// Describes what a field rendered in place of `true`, without quoting it.
pub(crate) fn why_not_true(path: &str, rendered: &str) -> String {
    let description = if rendered.trim().is_empty() {
        "nothing"
    } else if rendered.trim().eq_ignore_ascii_case("false") {
        "false"
    } else if rendered.split_whitespace().all(is_true) {
        "true several times"
    } else {
        "other text"
    };
    format!("spec.{path} renders {description}; it must render true exactly once")
}
