//! Builds what the translation of a root asks for.

mod artifact;
mod checkout;
mod kustomization;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use adoption::request::{Decryption, Output};
use adoption::{Built, Describe as _, Request};
use distribution::overrides::scoped::merge_values;
use fleet_api::feed::Feed;

use serde_json::json;

use self::artifact::Opened;
use self::kustomization::Prepared;
use super::files::Files;
use super::kustomize::Stage;
use super::locations::Locations;
use super::pack::Chart;
use super::sops::{Decryptor, Keys, Plaintexts};
use super::{Context, Findings, ReadSet, parse};
use crate::remotes::Resolved;
use crate::tool;

/// A build, with what it has read.
#[derive(Clone)]
pub(crate) struct Outcome {
    /// Only a permanent failure is an outcome.
    pub(crate) built: Result<Arc<Built>, Findings>,
    /// Of its artifact, which may be another repository.
    read_set: Option<Arc<ReadSet>>,
    /// What the artifact's files name.
    remotes: Resolved,
    keys: Option<Keys>,
    plaintexts: Plaintexts,
}

/// Builds a request, or returns its `previous` outcome if that would read the same. `own` is the root's repository. It and the
/// context's remotes record for this request alone.
pub(crate) async fn build(
    own: Files,
    request: &Request,
    context: &Context,
    previous: Option<&Outcome>,
) -> Result<Outcome, Findings> {
    let (artifact, shared) = (request.artifact.clone(), own.clone());
    let opened = tool::blocking(move || Opened::new(&artifact, &shared)).await?;
    let (mut repo, mut keys) = (opened.files.clone(), None);
    repo.remotes = repo.remotes.with_own_record();
    if let Output::Kustomization { decryption, .. } = &request.output {
        // As in Flux, remote bases get no credentials.
        repo.remotes = repo.remotes.anonymous();
        keys = match decryption {
            Some(Decryption::Secret(secret)) => Some(Keys::default().with_secret(secret).of(secret)?),
            Some(Decryption::Root) => context.keys.clone(),
            None => None,
        };
    }
    let previous = previous.filter(|it| it.keys == keys);
    if let Some(previous) =
        previous.filter(|it| it.read_set.as_ref().is_some_and(|it| repo.reads_the_same(it)))
        && (repo.remotes.are_unchanged(&previous.remotes) || repo.remotes.attempt.is_pending())
    {
        return Ok(previous.clone());
    }
    let inner = Context {
        helm: context.helm.clone(),
        remotes: repo.remotes.clone(),
        keys,
        plaintexts: previous.map(|it| it.plaintexts.clone()).unwrap_or_default(),
        ..Context::default()
    };
    let decryptor = Decryptor::new(&inner);
    let path = repo
        .existing(&repo.root.join(&request.path))
        .edit(|it| opened.rename(it))?;
    let result = Box::pin(output(
        &repo,
        path,
        request.output.clone(),
        &inner,
        decryptor.as_ref(),
    ))
    .await;
    let (result, remotes) = (result.edit(|it| opened.rename(it)), repo.remotes.resolved());
    if let Some(problems) = result.as_ref().err().filter(|it| !it.are_permanent()) {
        return Err(problems.clone());
    }
    repo.check_complete()?;
    let built = result.map(|mut built| {
        built
            .positions
            .iter_mut()
            .flatten()
            .chain(&mut built.warnings)
            .for_each(|it| *it = opened.relative(it));
        built.files = built
            .files
            .iter()
            .map(|it| opened.origin(it))
            .filter(|it| it.0.is_empty())
            .map(|it| it.1)
            .collect();
        built.paths = own.watched_paths(&request.path);
        built.remotes = [context.remotes.resolved().describe(), remotes.describe()].concat();
        built.has_remote_base = remotes.has_repository();
        built.finish().into()
    });
    Ok(Outcome {
        built,
        read_set: repo.read_set().map(Arc::new),
        remotes,
        plaintexts: decryptor.map(Decryptor::finish).unwrap_or_default(),
        keys: inner.keys,
    })
}

async fn output(
    repo: &Files,
    path: PathBuf,
    output: Output,
    context: &Context,
    decryptor: Option<&Decryptor<'_>>,
) -> Result<Built, Findings> {
    let shared = repo.clone();
    let prepare: Prepare = match output {
        Output::Kustomization { settings, .. } => {
            Box::new(move |repo, path| kustomization::prepare(repo, path, &settings))
        }
        Output::Kustomized(edited) => Box::new(move |repo, path| {
            Ok(Prepared::Staged(
                Stage::collect_as(repo, path, edited.as_deref().cloned())?.into(),
            ))
        }),
        Output::Manifests(names) => Box::new(move |repo, path| checkout::manifests(repo, path, &names)),
        Output::Names { is_recursive } => {
            return Ok(tool::blocking(move || checkout::names(&shared, &path, is_recursive)).await?);
        }
        Output::Texts(names) => {
            return Ok(tool::blocking(move || checkout::texts(&shared, &path, &names)).await?);
        }
        Output::Rendered(rendering) => {
            return super::charts::render_packed(
                chart(repo, path, Vec::new(), context).await?,
                &rendering,
                &context.helm,
            )
            .await;
        }
        Output::Chart {
            values_files,
            ignores_missing,
        } => {
            let files = values_files
                .iter()
                .map(|it| repo.root.join(it))
                .filter(|it| !ignores_missing || repo.is_file(it));
            return chart(repo, path, files.collect(), context).await;
        }
    };
    manifests(repo, path, prepare, decryptor).await
}

type Prepare = Box<dyn FnOnce(&Files, &Path) -> Result<Prepared, Findings> + Send>;

async fn manifests(
    repo: &Files,
    directory: PathBuf,
    prepare: Prepare,
    decryptor: Option<&Decryptor<'_>>,
) -> Result<Built, Findings> {
    let (shared, name, mut warnings) = (repo.clone(), directory.display().to_string(), BTreeSet::new());
    let (objects, files) = match tool::blocking(move || prepare(&shared, &directory)).await? {
        Prepared::Plain(objects, files, own) => {
            warnings = own;
            (objects, files)
        }
        Prepared::Staged(mut stage) => {
            if stage.has_charts {
                warnings.insert(format!("{name}: its charts are rendered without the cluster's version and APIs; set kubeVersion and apiVersions for one that reads them"));
            }
            if let Some(decryptor) = decryptor {
                stage.decrypt(decryptor, &mut warnings).await?;
            }
            let (files, output) = (std::mem::take(&mut stage.read), stage.build(&mut warnings).await?);
            (tool::blocking(move || parse(&name, &output)).await?, files)
        }
    };
    let (repo, mut objects) = (
        repo.clone(),
        Vec::from_iter(objects.into_iter().map(|it| (it, PathBuf::new()))),
    );
    if let Some(decryptor) = decryptor {
        decryptor
            .objects(&mut objects, &mut warnings)
            .await
            .finish()
            .map_err(|it| Locations::new(&repo, &files).locate(it))?;
    }
    let finish = move || {
        let locations = Locations::new(&repo, &files);
        Ok(Built {
            positions: objects
                .iter()
                .map(|it| locations.find(&Feed::from_object(&it.0)))
                .collect(),
            objects: objects.into_iter().map(|it| it.0.into()).collect(),
            warnings: Vec::from_iter(warnings),
            files,
            ..Built::default()
        })
    };
    tool::blocking(finish).await
}

async fn chart(
    repo: &Files,
    directory: PathBuf,
    values_files: Vec<PathBuf>,
    context: &Context,
) -> Result<Built, Findings> {
    let (mut values, mut spec) = (json!({}), json!({}));
    for file in &values_files {
        let failed = |problem: String| problem.in_file(file.display());
        if let Some(document) = application::documents(&repo.read(file)?, &mut |_| {})
            .map_err(failed)?
            .into_iter()
            .next()
        {
            application::manifest::marks::refuse_ciphertext(&json!({"values": document})).map_err(failed)?;
            merge_values(
                &mut values,
                Some(document)
                    .filter(serde_json::Value::is_object)
                    .ok_or_else(|| failed("the values must be a map".to_owned()))?,
            );
        }
    }
    let chart = Chart {
        root: repo.root.clone(),
        directory,
        omitted: BTreeSet::new(),
        plain_http: false,
    };
    let values = (values != json!({})).then(|| codec::yaml::to_string(&values));
    let packed = chart
        .pack_with_values(values, repo.clone(), &context.helm, Some(&context.remotes))
        .await?;
    packed.write_to(&mut spec);
    Ok(Built {
        objects: vec![spec.into()],
        archives: [(packed.digest, packed.archive)].into(),
        warnings: packed.warnings,
        files: packed.files.into_iter().chain(values_files).collect(),
        ..Built::default()
    })
}
