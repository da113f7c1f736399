//! `app:`, `is:unmanaged` and `is:retained`. An object alone does not answer them, so the server binds a query to its
//! [`Deliveries`] before it runs.

use std::fmt::Debug;
use std::sync::Arc;

use machinery::meta;
use serde_json::Value;

use crate::{Attribute, Filter, Gvr, Pattern, Query, Test};

/// Holds an object's applications, separated by commas, in a response to `withApplications`.
pub const APPLICATION_ANNOTATION: &str = "search.tombolo.io/application";
/// Stands for an application that the user may not read.
pub const HIDDEN_APPLICATION: &str = "<hidden>";
/// Stands for the application of an object whose owner is not stored, or whose marks mean nothing any more.
pub const UNKNOWN_APPLICATION: &str = "<unknown>";

/// Who has delivered an object, or its owner at any depth.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delivery {
    /// Several if they share it. Each is `NAMESPACE/NAME`, only `NAME`, [`HIDDEN_APPLICATION`] or [`UNKNOWN_APPLICATION`].
    pub applications: Arc<[Arc<str>]>,
    /// It has been dropped, and waits for deletion.
    pub is_retained: bool,
    /// Nobody has delivered it, nothing owns it, and it is not a part of the cluster.
    pub is_unmanaged: bool,
}

/// The [`Delivery`] of each object in a query's clusters, as its user may see it.
pub trait Deliveries: Debug + Send + Sync {
    /// That of a stored object, or of an owner that one names.
    fn of_uid(&self, cluster: &str, uid: &str) -> Delivery;

    /// That of an object now, or of a version from the history `at` the time of its change, in microseconds.
    fn of_object(&self, cluster: &str, object: &Value, at: Option<i64>) -> Delivery;

    fn clusters(&self) -> Vec<&str>;

    /// The UIDs for which [`Deliveries::of_uid`] satisfies a term.
    fn uids(&self, cluster: &str, term: &DeliveryTerm) -> Vec<&str>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryTerm {
    /// A pattern with a slash matches `NAMESPACE/NAME`, and any other the name.
    Application(Vec<Pattern>),
    Retained,
    Unmanaged,
}

impl DeliveryTerm {
    pub fn holds(&self, delivery: &Delivery) -> bool {
        match self {
            Self::Application(patterns) => (delivery.applications.iter())
                .any(|application| patterns.iter().any(|it| it.matches_application(application))),
            Self::Retained => delivery.is_retained,
            Self::Unmanaged => delivery.is_unmanaged,
        }
    }

    /// Whether it holds for a pod if it holds for the pod's controller.
    pub fn is_inherited(&self) -> bool {
        *self != Self::Unmanaged
    }
}

impl Pattern {
    /// A wildcard matches only real names.
    pub fn matches_application(&self, application: &str) -> bool {
        if [HIDDEN_APPLICATION, UNKNOWN_APPLICATION].contains(&application) {
            return self.as_exact() == Some(application);
        }
        let is_qualified = self.parts().iter().any(|it| it.contains('/'));
        let name = application.split_once('/').filter(|_| !is_qualified);
        self.matches(name.map_or(application, |(_, name)| name))
    }
}

/// A term, which matches nothing until its query is [bound](Query::bind).
#[derive(Debug, Clone)]
pub struct DeliveryTest {
    pub term: DeliveryTerm,
    pub deliveries: Option<Arc<dyn Deliveries>>,
}

impl PartialEq for DeliveryTest {
    fn eq(&self, other: &Self) -> bool {
        self.term == other.term
    }
}

impl DeliveryTest {
    pub(crate) fn holds(&self, cluster: &str, object: &Value, at: Option<i64>) -> bool {
        (self.deliveries.as_ref()).is_some_and(|it| self.term.holds(&it.of_object(cluster, object, at)))
    }
}

impl From<DeliveryTerm> for Filter {
    fn from(term: DeliveryTerm) -> Self {
        let deliveries = None;
        Test::Delivery(DeliveryTest { term, deliveries }).into()
    }
}

impl Gvr {
    pub fn is_pods(&self) -> bool {
        self.group.is_empty() && self.resource == "pods"
    }
}

/// Returns the UID that has an object's [`Delivery`]. For a pod that is its controller's, so that [`Deliveries`] need
/// not know most pods.
pub fn delivery_uid(gvr: &Gvr, object: &Value) -> String {
    let controller = meta::controller(object).filter(|_| gvr.is_pods());
    controller.map_or_else(|| meta::uid(object).to_owned(), |it| it.uid)
}

impl Query {
    /// The terms that need [`Deliveries`].
    pub fn delivery_terms(&self) -> impl Iterator<Item = &DeliveryTerm> {
        let tests = self.filters.iter().flat_map(|filter| filter.test.leaves());
        tests.filter_map(|test| {
            let Test::Delivery(test) = test else { return None };
            Some(&test.term)
        })
    }

    /// The patterns of each `app:` term that every match satisfies.
    pub fn required_applications(&self) -> impl Iterator<Item = &[Pattern]> {
        self.required_tests().filter_map(|test| {
            let Test::Delivery(DeliveryTest {
                term: DeliveryTerm::Application(patterns),
                ..
            }) = test
            else {
                return None;
            };
            Some(&patterns[..])
        })
    }

    pub fn counts_by_application(&self) -> bool {
        self.count_by.contains(&Attribute::App)
    }

    /// Gives the [`Query::delivery_terms`] and a count by application their meaning.
    pub fn bind(&mut self, deliveries: &Arc<dyn Deliveries>) {
        bind(&mut self.filters, deliveries);
        self.deliveries = Some(deliveries.clone());
    }
}

fn bind(filters: &mut [Filter], deliveries: &Arc<dyn Deliveries>) {
    for filter in filters {
        if let Test::Delivery(test) = &mut filter.test {
            test.deliveries = Some(deliveries.clone());
        } else if let Test::Any(filters) | Test::All(filters) = &mut filter.test {
            bind(filters, deliveries);
        }
    }
}
