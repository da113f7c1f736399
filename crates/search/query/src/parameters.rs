//! Parses URL parameters and search labels into a [`Query`]. A parameter overrides the equivalent label.

use machinery::ApiError;
use machinery::selector::{LabelOp, LabelRequirement};

use crate::selector::{self, Requirement};
use crate::{
    Attribute, Filter, Format, Order, OwnerDirection, OwnerSearch, OwnerStart, Pattern, Query,
    ResourceFilter, Test, find, invalid_parameter, order, time, where_sql,
};

const SEARCH_LABEL_PREFIX: &str = "search.clusterpedia.io/";
const FUZZY_NAME_LABEL: &str = "internalstorage.clusterpedia.io/fuzzy-name";
/// The recognized label names after the [`SEARCH_LABEL_PREFIX`] prefix.
const SEARCH_LABELS: &str = "clusters namespaces names since before orderby limit size offset with-continue with-remaining-count \
    inject-events owner-uid owner-name owner-gr owner-of-uid owner-of-name owner-of-gr owner-seniority forward";
const MAX_FILTERS: usize = 100;
const MAX_FIELD_VALUES: usize = 1_000;
const MAX_SENIORITY: u8 = 10;

/// Request context other than the URL query.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The reference time for `age:`.
    pub now: jiff::Timestamp,
    /// The cluster in the path, which overrides `clusters`.
    pub cluster: Option<&'a str>,
    /// The namespace in the path, which overrides `namespaces`.
    pub namespace: Option<&'a str>,
    /// The feature gate `AllowRawSQLQuery`.
    pub raw_sql: bool,
    /// The feature gate `AllowParameterizedSQLQuery`.
    pub parameterized_sql: bool,
    /// The feature gate `RemainingItemCount`.
    pub remaining_count_by_default: bool,
    /// The resources that the word after `kind:` stands for; none for an unknown word.
    pub resolve_kind: &'a dyn Fn(&str) -> Vec<ResourceFilter>,
    /// The names and labels of the clusters, if the request [`crate::needs_cluster_labels`].
    pub cluster_labels: &'a [(String, serde_json::Value)],
}

/// The first value of a parameter; later ones are ignored.
pub(crate) fn first_value<'a>(parameters: &'a [(String, String)], name: &str) -> Option<&'a str> {
    parameters
        .iter()
        .find(|(key, _)| key == name)
        .map(|(_, value)| value.as_str())
}

impl Query {
    /// Parses a decoded URL query. Unrelated parameters, such as `watch`, are left to the caller.
    ///
    /// # Errors
    /// 400 that names the parameter and its value; 422 for malformed parameters of `whereSQLStatement`.
    pub fn parse(parameters: &[(String, String)], context: &Context<'_>) -> Result<Self, ApiError> {
        let path = [("cluster", context.cluster), ("namespace", context.namespace)];
        let path = path.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let pairs = parameters
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        if let Some((name, value)) = pairs.chain(path).find(|(_, value)| value.contains('\0')) {
            return Err(invalid_parameter(name, value, "it holds a NUL character"));
        }
        let selector = first_value(parameters, "labelSelector").unwrap_or_default();
        let labels = selector::parse(selector)
            .map_err(|problem| invalid_parameter("labelSelector", selector, problem))?;
        let options = Options {
            parameters,
            selector,
            labels,
        };
        let remaining_count = options.flag("withRemainingCount", "with-remaining-count")?;
        let format = Format::parse(parameters)?;
        let text = first_value(parameters, "q").unwrap_or_default();
        let (terms, mut fields) = find::parse(text, context, format)?;
        let mut attributes = |name| match first_value(parameters, name) {
            Some(text) => {
                Attribute::list(text, &mut fields).map_err(|problem| invalid_parameter(name, text, problem))
            }
            None => Ok(Vec::new()),
        };
        let (count_by, client_attributes) = (attributes("countBy")?, attributes("uses")?);
        let is_resumed = options.parameter("continue").is_some()
            || options
                .parameter("watch")
                .and(options.parameter("resourceVersion"))
                .is_some_and(|it| it.value != "0");
        let mut query = Self {
            only_metadata: first_value(parameters, "onlyMetadata").is_some_and(is_true),
            with_continue: options.flag("withContinue", "with-continue")?.unwrap_or(false),
            with_remaining_count: remaining_count.unwrap_or(context.remaining_count_by_default),
            inject_events: options.flag("injectEvents", "inject-events")?.unwrap_or(false),
            with_applications: first_value(parameters, "withApplications").is_some_and(is_true)
                || client_attributes.contains(&Attribute::App),
            limit: options.limit()?,
            filters: options.filters(context, terms)?,
            fields_to_check: if is_resumed { Vec::new() } else { fields },
            count_by,
            format,
            client_attributes,
            is_comparison: first_value(parameters, "compare").is_some_and(is_true),
            where_sql: where_sql::parse(parameters, context)?,
            order: options.order()?,
            ..Self::default()
        };
        query.warnings = options.unknown_labels();
        query.warnings.extend(find::lookalike_warnings(text));
        query
            .warnings
            .extend(query.where_sql.as_ref().and_then(where_sql::rounding_warning));
        if query.where_sql.is_none() {
            query
                .warnings
                .extend(where_sql::disabled_gate_warning(parameters));
        }
        query.owner = options.owner(query.confined_clusters())?;
        if let Some(token) = options.single_value("continue", "offset")? {
            query.resume(token.value)?;
        }
        Ok(query)
    }
}

pub(crate) fn is_true(value: &str) -> bool {
    value != "0" && !value.eq_ignore_ascii_case("false")
}

/// A value, and the parameter or label that it came from.
#[derive(Clone, Copy)]
struct OptionValue<'a> {
    name: &'a str,
    value: &'a str,
}

impl OptionValue<'_> {
    fn invalid_value(self, problem: impl std::fmt::Display) -> ApiError {
        invalid_parameter(self.name, self.value, problem)
    }
}

struct Options<'a> {
    parameters: &'a [(String, String)],
    selector: &'a str,
    labels: Vec<Requirement<'a>>,
}

impl<'a> Options<'a> {
    fn parameter(&self, name: &'a str) -> Option<OptionValue<'a>> {
        let value = first_value(self.parameters, name)?.trim();
        (!value.is_empty()).then_some(OptionValue { name, value })
    }

    /// Warns about unknown search labels. They are ignored, as in Clusterpedia, so a mistyped one would silently
    /// select everything.
    fn unknown_labels(&self) -> Vec<String> {
        let is_known = |key: &str| {
            let name = key.strip_prefix(SEARCH_LABEL_PREFIX);
            key == FUZZY_NAME_LABEL || SEARCH_LABELS.split(' ').any(|label| Some(label) == name)
        };
        let keys = self.labels.iter().map(|label| label.key);
        keys.filter(|key| key.contains("clusterpedia.io") && !is_known(key))
            .take(10)
            .map(|key| format!("the label {key:?} is not a search label and is ignored"))
            .collect()
    }

    /// The requirements on a label that have values, in written order.
    fn label_requirements(&self, key: &str) -> Result<Vec<&Requirement<'a>>, ApiError> {
        let requirements: Vec<_> = self
            .labels
            .iter()
            .filter(|label| label.key == key && !label.values.is_empty())
            .collect();
        if requirements
            .iter()
            .any(|label| matches!(label.op, LabelOp::GreaterThan | LabelOp::LessThan))
        {
            return Err(invalid_parameter(
                "labelSelector",
                self.selector,
                format!("{key} takes neither > nor <"),
            ));
        }
        Ok(requirements)
    }

    /// The values of a search label that cannot be negated.
    fn label_values(&self, label: &str) -> Result<Vec<OptionValue<'a>>, ApiError> {
        let mut values = Vec::new();
        for requirement in self.label_requirements(&format!("{SEARCH_LABEL_PREFIX}{label}"))? {
            if requirement.is_negated() {
                return Err(invalid_parameter(
                    "labelSelector",
                    self.selector,
                    format!("{} takes neither != nor notin", requirement.key),
                ));
            }
            values.extend(requirement.values.iter().map(|value| OptionValue {
                name: requirement.key,
                value,
            }));
        }
        Ok(values)
    }

    fn label(&self, label: &str) -> Result<Option<OptionValue<'a>>, ApiError> {
        match self.label_values(label)?[..] {
            [] => Ok(None),
            [one] => Ok(Some(one)),
            [_, second, ..] => Err(second.invalid_value("the label takes a single value")),
        }
    }

    fn single_value(&self, name: &'a str, label: &str) -> Result<Option<OptionValue<'a>>, ApiError> {
        let label = self.label(label)?.filter(|option| !option.value.is_empty());
        Ok(self.parameter(name).or(label))
    }

    fn flag(&self, name: &str, label: &str) -> Result<Option<bool>, ApiError> {
        let label = self.label(label)?.map(|option| option.value);
        Ok(first_value(self.parameters, name).or(label).map(is_true))
    }

    fn limit(&self) -> Result<Option<usize>, ApiError> {
        for option in [self.parameter("limit"), self.label("limit")?, self.label("size")?]
            .into_iter()
            .flatten()
        {
            let limit: i64 = option
                .value
                .parse()
                .map_err(|_| option.invalid_value("expected an integer"))?;
            if limit != 0 {
                return Ok(usize::try_from(limit).ok());
            }
        }
        Ok(None)
    }

    fn order(&self) -> Result<Vec<Order>, ApiError> {
        if let Some(option) = self.parameter("orderby") {
            return order::parse(&order::split(option.value))
                .map_err(|problem| option.invalid_value(problem));
        }
        let entry = |option: OptionValue<'a>| {
            option
                .value
                .strip_suffix("_desc")
                .map_or((option.value, false), |field| (field, true))
        };
        let entries: Vec<_> = self.label_values("orderby")?.into_iter().map(entry).collect();
        order::parse(&entries).map_err(|problem| invalid_parameter("labelSelector", self.selector, problem))
    }

    fn filters(&self, context: &Context<'_>, terms: Vec<Filter>) -> Result<Vec<Filter>, ApiError> {
        let mut filters = self.name_filters("clusters", context.cluster, Test::Cluster)?;
        filters.extend(self.name_filters("namespaces", context.namespace, Test::Namespace)?);
        filters.extend(self.name_filters("names", None, Test::Name)?);
        for label in self.label_requirements(FUZZY_NAME_LABEL)? {
            let test = |pattern: &Pattern| Test::Name(vec![pattern.as_substring()]);
            filters.extend(label.patterns().iter().map(|pattern| Filter {
                negated: label.is_negated(),
                test: test(pattern),
            }));
        }
        filters.extend(self.time_filters()?);
        for label in self
            .labels
            .iter()
            .filter(|label| !label.key.contains("clusterpedia.io"))
        {
            filters.push(
                label_filter(label)
                    .map_err(|problem| invalid_parameter("labelSelector", self.selector, problem))?,
            );
        }
        if let Some(option) = self.parameter("fieldSelector") {
            filters.extend(field_filters(option.value).map_err(|problem| option.invalid_value(problem))?);
        }
        filters.extend(terms);
        check_size(&filters).map_err(|problem| {
            ApiError::bad_request(format!("labelSelector, fieldSelector and q {problem}"))
        })?;
        Ok(filters)
    }

    /// Builds the filters on clusters, namespaces or names. The URL path overrides the parameter, and both override
    /// the search label. A negated search label is the exception: it always applies.
    fn name_filters(
        &self,
        name: &'a str,
        path: Option<&str>,
        test: fn(Vec<Pattern>) -> Test,
    ) -> Result<Vec<Filter>, ApiError> {
        let parameter_names = self.parameter(name).map(|option| {
            option
                .value
                .split(',')
                .map(str::trim)
                .map(Pattern::exact)
                .collect()
        });
        let explicit_names = path
            .filter(|value| !value.is_empty())
            .map(|value| vec![Pattern::exact(value)])
            .or(parameter_names);
        let labels = self.label_requirements(&format!("{SEARCH_LABEL_PREFIX}{name}"))?;
        let labels = labels
            .into_iter()
            .filter(|label| label.is_negated() || explicit_names.is_none());
        let mut filters: Vec<_> = labels
            .map(|label| Filter {
                negated: label.is_negated(),
                test: test(label.patterns()),
            })
            .collect();
        filters.extend(explicit_names.map(test).map(Filter::from));
        Ok(filters)
    }

    fn time_filters(&self) -> Result<Vec<Filter>, ApiError> {
        let instant = |option: OptionValue<'_>| {
            time::parse_instant(option.value).map_err(|problem| option.invalid_value(problem))
        };
        let since = self.single_value("since", "since")?.map(instant).transpose()?;
        let mut tests = Vec::from_iter(since.map(Test::Since));
        if let Some(option) = self.single_value("before", "before")? {
            let before = instant(option)?;
            if since.is_some_and(|since| before < since) {
                return Err(option.invalid_value("it is earlier than since"));
            }
            tests.push(Test::Before(before));
        }
        Ok(tests.into_iter().map(Filter::from).collect())
    }

    fn owner(&self, clusters: Option<Vec<&str>>) -> Result<Option<OwnerSearch>, ApiError> {
        let down = self.owner_start(["ownerUID", "ownerName", "ownerGR"], "owner")?;
        let up = self.owner_start(["ownerOfUID", "ownerOfName", "ownerOfGR"], "owner-of")?;
        let seniority = self
            .single_value("ownerSeniority", "owner-seniority")?
            .map(|option| {
                let seniority = option
                    .value
                    .parse()
                    .ok()
                    .filter(|seniority| *seniority <= MAX_SENIORITY);
                seniority.ok_or_else(|| {
                    option.invalid_value(format!("expected an integer from 0 to {MAX_SENIORITY}"))
                })
            });
        let seniority = seniority.transpose()?.unwrap_or(0);
        let ((option, start), direction) = match (down, up) {
            (None, None) => return Ok(None),
            (Some(down), None) => (down, OwnerDirection::ToDependents),
            (None, Some(up)) => (up, OwnerDirection::ToOwners),
            (Some((down, _)), Some((up, _))) => {
                return Err(up.invalid_value(format!("it cannot be combined with {}", down.name)));
            }
        };
        let Some([cluster]) = clusters.as_deref() else {
            return Err(option.invalid_value("an owner search needs exactly one cluster"));
        };
        Ok(Some(OwnerSearch {
            cluster: (*cluster).to_owned(),
            start,
            direction,
            seniority,
        }))
    }

    fn owner_start(
        &self,
        [uid, name, group_resource]: [&'a str; 3],
        label: &str,
    ) -> Result<Option<(OptionValue<'a>, OwnerStart)>, ApiError> {
        if let Some(option) = self.single_value(uid, &format!("{label}-uid"))? {
            return Ok(Some((option, OwnerStart::Uid(option.value.to_owned()))));
        }
        let resource = self
            .single_value(group_resource, &format!("{label}-gr"))?
            .map(|option| {
                let (resource, group) = option.value.split_once('.').unwrap_or((option.value, ""));
                ResourceFilter::from_parts(group, "", resource)
            });
        let start = |option: OptionValue<'_>| OwnerStart::Name {
            name: option.value.to_owned(),
            resource: resource.unwrap_or_default(),
        };
        Ok(self
            .single_value(name, &format!("{label}-name"))?
            .map(|option| (option, start(option))))
    }
}

fn label_filter(label: &Requirement<'_>) -> Result<Filter, String> {
    let values = label.values.iter().copied().map(str::to_owned);
    LabelRequirement::new(label.key, label.op, values).map_err(|error| error.to_string())?;
    Ok(Filter {
        negated: label.is_negated(),
        test: Test::label(label.key, label.condition()?),
    })
}

fn field_filters(text: &str) -> Result<Vec<Filter>, String> {
    let filter = |field: &Requirement<'_>| {
        let test = crate::selectable::to_test(field.key, field.condition()?)?;
        Ok(Filter {
            negated: field.is_negated(),
            test,
        })
    };
    selector::parse(text)?.iter().map(filter).collect()
}

/// Rejects a query that is too large for one SQL statement.
fn check_size(filters: &[Filter]) -> Result<(), String> {
    let size = |test: &Test| {
        if let Test::Field(_, condition) = test {
            condition.size()
        } else if let Test::Image(images) = test {
            (1, images.patterns.len())
        } else {
            (1, 0)
        }
    };
    let sizes = filters.iter().flat_map(|filter| filter.test.leaves()).map(size);
    match sizes.fold((0, 0), crate::filter::add_sizes) {
        (count, _) if count > MAX_FILTERS => {
            Err(format!("hold {count} conditions, the limit is {MAX_FILTERS}"))
        }
        (_, count) if count > MAX_FIELD_VALUES => Err(format!(
            "hold {count} field values, the limit is {MAX_FIELD_VALUES}"
        )),
        _ => Ok(()),
    }
}
