//! The errors of reaching a hub and of resolving names on it.

/// Why a hub, or an object on it, cannot be reached.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A name, selector or other argument is invalid.
    #[error("{0}")]
    Usage(String),
    /// Something that the request needs does not exist (yet).
    #[error("{0}")]
    Missing(String),
    /// No hub is configured.
    #[error("no hub is configured: start one with `tombolo up`, or set --kubeconfig or KUBECONFIG")]
    NoHub,
    /// The hub does not know the kind.
    #[error("the hub has no resource type {0:?}: `tombolo api-resources` lists them")]
    UnknownType(String),
    /// An object's kind is misspelt, or is that of a Kubernetes that no connected cluster runs.
    #[error(
        "the hub has no resource type {0:?}: `tombolo api-resources` lists them; if a newer Kubernetes has it, annotate the \
         object with {annotation}=true",
        annotation = fleet_api::annotations::SKIP_VALIDATING
    )]
    UnknownKind(String),
    /// The hub knows the kind, but stores another group's templates under its plural.
    #[error("cannot create templates of {word:?}: the hub stores {plural} of only one API group, {group:?}")]
    PluralTaken {
        /// The requested resource type.
        word: String,
        plural: String,
        /// The API group that owns the plural.
        group: String,
    },
    /// The hub serves no templates.
    #[error(
        "the hub serves no templates: the API group shadow/v1alpha1 is missing; check that `tombolo hub` (or \
         clusternet-hub with the feature gate ShadowAPI) is running and that the APIService v1alpha1.shadow is \
         Available"
    )]
    NoTemplates,
    /// There is no such cluster.
    #[error("cluster {0:?} not found: `tombolo clusters` lists them")]
    UnknownCluster(String),
    /// The hub rejected a request, or is unreachable.
    #[error("{context}")]
    Hub {
        /// The operation that failed.
        context: String,
        #[source]
        source: k8s_client::Error,
    },
}

impl Error {
    /// Returns a function that adds the failed operation to a client's error.
    pub fn hub(context: impl Into<String>) -> impl FnOnce(k8s_client::Error) -> Self {
        let context = context.into();
        move |source| Self::Hub { context, source }
    }

    /// Returns the client's error, if a request failed.
    pub fn request_error(&self) -> Option<&k8s_client::Error> {
        let Self::Hub { source, .. } = self else {
            return None;
        };
        Some(source)
    }
}
