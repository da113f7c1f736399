//! What buttons do. An action's URL is that of its object and a verb: `GET` previews it, and `POST` performs it.

mod application;
mod cluster;
mod rollout;
mod workload;

use std::sync::Arc;

use futures::future::BoxFuture;
use http::Uri;
use machinery::{ApiError, ApiResource, Reason};

pub(crate) use self::application::buttons as application_buttons;
pub(crate) use self::cluster::buttons as cluster_buttons;
pub(crate) use self::workload::buttons as workload_buttons;
use crate::pages::{Location, is_name};
use crate::sessions::digest;
use crate::source::{Source, command_error};
use crate::view::{Action, Block, Health, Page, Section, link};

type Write<'a> = BoxFuture<'a, Result<(), ::application::Error>>;

/// An action on the current state of its object.
struct Plan<'a> {
    title: String,
    effect: Vec<Block>,
    changes: Vec<Block>,
    /// A verb on a resource in a namespace, which decides whether the button is offered. The hub decides the write.
    permission: (&'static str, ApiResource, String),
    /// The member that is asked for the permission in place of the hub.
    member: Option<k8s_client::Client>,
    /// The pages after cancelling and after confirming, unless both are [`page_of`] the action.
    pages: Option<[String; 2]>,
    button: &'static str,
    /// `None` while input is missing or invalid. A preview drops it without polling it.
    write: Option<Write<'a>>,
}

impl<'a> Plan<'a> {
    fn new(
        button: &'static str,
        title: String,
        (verb, resource, namespace): (&'static str, ApiResource, &str),
    ) -> Self {
        Self {
            title,
            effect: Vec::new(),
            changes: Vec::new(),
            permission: (verb, resource, namespace.to_owned()),
            button,
            write: None,
            member: None,
            pages: None,
        }
    }

    /// If this has changed since the preview, the action is refused. It covers only what is shown, since a digest of a
    /// Secret can be guessed against.
    fn digest(&self) -> String {
        digest(&format!("{} {:?} {:?}", self.title, self.effect, self.changes))
    }

    fn say(&mut self, text: impl Into<String>) {
        self.effect.push(Block::Paragraph(text.into()));
    }

    fn warn(&mut self, text: impl Into<String>) {
        self.effect.push(Block::Notice(Health::Warning.status(text)));
    }

    fn writing(self, write: impl Future<Output = Result<(), ::application::Error>> + Send + 'a) -> Self {
        Self {
            write: Some(Box::pin(write)),
            ..self
        }
    }
}

fn conflict(message: &str) -> ApiError {
    ApiError::new(Reason::Conflict, message)
}

fn unknown(verb: &str) -> ApiError {
    ApiError::new(Reason::NotFound, format!("there is no action {verb:?}"))
}

pub(crate) fn is_action(uri: &Uri) -> bool {
    matches!(
        Location::from_uri(uri).segments()[..],
        ["applications" | "clusters", _, _, _]
    )
}

/// Returns the page of an action's object.
pub(crate) fn page_of(uri: &Uri) -> &str {
    let page = uri.path().rsplit_once('/').map(|(page, _)| page);
    page.filter(|it| is_action(uri) && !it.starts_with("//"))
        .unwrap_or("/")
}

async fn plan<'a>(source: &'a Arc<Source>, location: &'a Location) -> Result<Plan<'a>, ApiError> {
    match location.segments()[..] {
        [kind @ ("applications" | "clusters"), namespace, name, verb]
            if is_name(namespace) && is_name(name) =>
        {
            match kind {
                "clusters" if matches!(verb, "restart" | "delete-pod") => {
                    workload::plan(source, (namespace, name), verb, location.object()).await
                }
                "clusters" => cluster::plan(source, (namespace, name), verb, location).await,
                _ => application::plan(source, (namespace, name), verb, location).await,
            }
        }
        _ => Err(unknown(&location.segments().join("/"))),
    }
}

pub(crate) async fn preview(source: &Arc<Source>, uri: &Uri) -> Result<Page, ApiError> {
    let (location, back) = (Location::from_uri(uri), page_of(uri));
    let plan = plan(source, &location).await?;
    let (verb, resource, namespace) = &plan.permission;
    let cancel = plan.pages.as_ref().map_or(back, |it| &it[0]);
    let mut buttons = vec![Action::link("Cancel", cancel.to_owned())];
    let is_allowed = match &plan.member {
        Some(member) => workload::can(member, &plan.permission).await?,
        None => source.can(verb, resource, Some(namespace)).await?,
    };
    let mut refusal = None;
    if !is_allowed {
        let missing = format!(
            "It needs the verb {verb} on {} in the namespace {namespace}.",
            resource.plural
        );
        refusal = Some(Block::Notice(
            Health::Error.status("You may not do this").note(missing),
        ));
    } else if plan.write.is_some() {
        let href = location.with("seen", &plan.digest());
        buttons.insert(0, Action::confirm(plan.button, href));
    }
    Ok(Page {
        context: vec![link(location.segments()[2], back.to_owned()).into()],
        title: plan.title,
        sections: vec![
            Section::new("Effect", plan.effect),
            Section::new("Changes", plan.changes),
            Section::new("", refusal.into_iter().chain([Block::Actions(buttons)])),
        ],
        ..Page::default()
    })
}

/// Returns the page to show next.
pub(crate) async fn perform(source: &Arc<Source>, uri: &Uri) -> Result<String, ApiError> {
    let location = Location::from_uri(uri);
    let plan = plan(source, &location).await?;
    if !["", &plan.digest()].contains(&location.get("seen")) {
        return Err(conflict(
            "the effect has changed since the preview showed it; nothing was changed",
        ));
    }
    let write = plan
        .write
        .ok_or_else(|| ApiError::bad_request("the input is missing or not valid"))?;
    write.await.map_err(command_error)?;
    Ok(plan
        .pages
        .map_or_else(|| page_of(uri).to_owned(), |[_, next]| next))
}
