//! Decrypts the values of a HelmRelease, adds those in the member, and keeps them out of messages.

use codec::yaml::{self, Duplicates};
use distribution::rollout::sync_windows;
use fleet_api::apps::HelmRelease;
use fleet_api::chart_values::SealedValues;
use fleet_api::entry::Entry;
use fleet_api::helm_values::layers::{Layer, Layered};
use fleet_api::releases::Release;
use fleet_api::secret;
use helm_plan::spec::DesiredRelease;
use helm_plan::stored::StoredRevision;
use jiff::Timestamp;
use k8s_client::ObjectKey;
use machinery::{meta, names};
use runtime::Chain;
use serde_json::{Value, json};

use super::{Controller, Pass, PassError, failed};
use crate::releases::sources::{self, Reads, Source};

/// On the Secret of a revision with values from the member: its inputs without those.
pub(super) const DECLARED_INPUTS: &str = "apps.tombolo.io/declared-inputs";

fn unusable(message: String) -> PassError {
    failed("InvalidValues", message)
}

fn parse_yaml(text: &str) -> Option<Vec<Value>> {
    yaml::parse_with(text, Duplicates::LastWins, &Default::default()).ok()
}

impl Controller<'_> {
    /// Returns a copy of a HelmRelease with its values in clear, which must never be written to the hub.
    pub(super) fn open(&self, release: &Value) -> Result<Value, String> {
        let mut opened = release.clone();
        let Some(values) = SealedValues::read(HelmRelease::view(release).spec().overrides()) else {
            return Ok(opened);
        };
        let Entry::Sealed(sealed) = Entry::read(&values.sealed)? else {
            return Err("they are not an encrypted entry".to_owned());
        };
        let content = self
            .config
            .deployer
            .contents()
            .open(&sealed)
            .map_err(|error| error.to_string())?;
        opened["spec"]["overrides"] = json!(secret::encode(content["values"].to_string()));
        Ok(opened)
    }
}

impl Pass<'_> {
    /// Completes the desired values with those in the member.
    pub(super) async fn compose_values(&mut self, desired: &mut DesiredRelease) -> Result<(), PassError> {
        let mut all = Layered::split(&desired.values).map_err(unusable)?;
        let (mut reads, mut result) = (Reads::new(), Ok(()));
        let mut layers = Vec::new();
        for layer in std::mem::take(&mut all.layers) {
            match self
                .read_layer(layer, &desired.target.namespace, &mut reads)
                .await
            {
                Ok(layer) => layers.extend(layer),
                Err(error) => result = result.and(Err(error)),
            }
        }
        self.declared_inputs = (!reads.is_empty()).then(|| desired.inputs());
        let Controller { sources, config, .. } = self.controller;
        sources.record(meta::name(&self.release), reads, &config.member);
        result?;
        let sealed = SealedValues::read(HelmRelease::view(&self.release).spec().overrides());
        let public = sealed.map_or_else(|| desired.values.clone(), |it| it.public);
        if self.declared_inputs.is_some() {
            all.layers = layers;
            let integers;
            (desired.values, integers) = all.compose().map_err(unusable)?;
            desired.integers.extend(integers);
        }
        // What a ConfigMap in the member holds is not for the hub either.
        if public != desired.values {
            self.public_values = Some(Layered::split(&public).map(Layered::public).unwrap_or_default());
        }
        self.mask_values(&desired.values);
        Ok(())
    }

    async fn read_layer(
        &self,
        layer: Layer,
        namespace: &str,
        reads: &mut Reads,
    ) -> Result<Option<Layer>, PassError> {
        if layer.value.is_some() {
            return Ok(Some(layer));
        }
        let is_declared = |it: Release| {
            layer.namespace.as_ref() == Some(&it.definition[0])
                && it.values_from.contains(&format!("{}/{}", layer.kind, layer.name))
        };
        if layer.namespace.is_some() && !Release::of(&self.release).is_some_and(is_declared)
            || names::is_dns1123_subdomain(&layer.name).is_err()
        {
            return Err(unusable(
                layer.problem("a release reads only objects in its own namespace"),
            ));
        }
        let source = Source {
            is_secret: layer.is_secret(),
            key: ObjectKey::new(layer.namespace.as_deref().unwrap_or(namespace), &*layer.name),
        };
        let member = self.identity(namespace).await?.deploying;
        let object = match member
            .get_opt(&source.resource(), source.key.namespace(), &source.key.name)
            .await
        {
            Err(error) if error.is_forbidden() => {
                return Err(unusable(
                    layer.problem(&helm_plan::output::with_remedy(&Chain(&error).to_string())),
                ));
            }
            object => object.map_err(PassError::Member)?,
        };
        reads.insert(source, object.clone().map(sources::project).unwrap_or_default());
        layer.read(object.as_ref(), parse_yaml).map_err(unusable)
    }

    /// Returns when the cluster's next window opens, if none is open now.
    pub(super) fn closed_until(&self) -> Option<Timestamp> {
        sync_windows::closed_until(&*self.description()?, self.controller.config.env.now())
    }

    /// Returns whether a deployed revision differs from the desired one only by values in the member.
    pub(super) fn has_only_new_values(&self, stored: &StoredRevision) -> bool {
        let declared = meta::annotation(&stored.secret, DECLARED_INPUTS);
        stored.info.status == "deployed" && declared.is_some() && declared == self.declared_inputs.as_deref()
    }

    /// Keeps the secrets among the desired or a stored revision's values out of this pass's messages.
    pub(super) fn mask_values(&mut self, values: &Value) {
        let sealed = SealedValues::read(HelmRelease::view(&self.release).spec().overrides());
        let public = self
            .public_values
            .as_ref()
            .or(sealed.as_ref().map(|it| &it.public));
        self.redactor = std::mem::take(&mut self.redactor).with_values(values, public.unwrap_or(values));
    }

    /// Does the same for a chart's own values.
    pub(super) fn mask_defaults(&mut self, defaults: &Value) {
        self.redactor = std::mem::take(&mut self.redactor).with_public_values(defaults);
    }
}
