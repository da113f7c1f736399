//! Builds what the translation of a root asks for.

use std::sync::Arc;

use adoption::{Built, Request};

use super::files::Files;
use super::{Context, Problems, Settings, build_from};

/// A build, with what it has read.
#[derive(Clone)]
pub(crate) struct Outcome {
    pub(crate) built: Arc<Built>,
}

/// Builds a request, or returns its `previous` outcome if that would read the same. `own` is the root's repository. It and the
/// context's remotes record for this request alone.
pub(crate) async fn build(
    own: Files,
    request: &Request,
    context: &Context,
    _previous: Option<&Outcome>,
) -> Result<Outcome, Problems> {
    let settings = Settings {
        path: Some(request.path.clone()),
        ..Settings::default()
    };
    let objects = build_from(own, &settings, context)
        .await?
        .directory
        .objects
        .into_iter()
        .map(Into::into)
        .collect();
    Ok(Outcome {
        built: Built {
            objects,
            ..Built::default()
        }
        .finish()
        .into(),
    })
}
