//! The secrets among kustomize's inputs. Decrypts the files that it has to parse or hash: those of a `secretGenerator`,
//! and `patches`.

use std::collections::BTreeSet;

use adoption::Describe as _;
use distribution::mask::Redactor;
use futures::future::join_all;
use helm_plan::archive;
use machinery::json::items;
use machinery::meta;
use serde_json::Value;

use super::Stage;
use super::fields::{Role, field, fold_case};
use crate::build::Findings;
use crate::build::sops::{Decryptor, Format, UNMASKED};

/// How a file that may be encrypted is used.
pub(super) struct Usage {
    format: Format,
    is_patch: bool,
}

impl Usage {
    /// Returns the file in an entry of `field`, such as `.patches[0].path`, if Flux would decrypt it.
    pub(super) fn of<'a>(field: &str, role: Role, entry: &'a str) -> Option<(&'a str, Self)> {
        let field = fold_case(field);
        let (key, file) = entry
            .split_once('=')
            .filter(|_| role == Role::KeyedFile)
            .unwrap_or((entry, entry));
        let is_patch = field.starts_with(".patches[");
        let is_env = !is_patch && role == Role::File && Format::of_name(key) == Format::Binary;
        let format = if is_env {
            Format::Dotenv
        } else {
            Format::of_name(key)
        };
        (is_patch || field.starts_with(".secretgenerator[")).then_some((file, Self { format, is_patch }))
    }
}

impl Stage {
    /// Returns the secret values that the repository has in plain text, which kustomize's errors quote.
    pub(super) fn redactor(&self) -> Redactor {
        let mut redactor = self
            .patches
            .iter()
            .fold(Redactor::default(), |all, it| it.add_secrets(all));
        for (path, content) in &self.files {
            if self.has_charts && (self.values_files.contains(path) || path.ends_with("values.yaml")) {
                redactor = redactor.with_public_values(&archive::parse_values(content));
            }
            if self.decryptable.get(path).is_some_and(|it| !it.is_patch) {
                redactor = redactor.with_values(&String::from_utf8_lossy(content).into(), &Value::Null);
            }
            for document in application::documents(content, &mut |_| {}).unwrap_or_default() {
                let literals =
                    items(field(&document, "secretgenerator")).map(|it| field(it, "literals").clone());
                let charts = items(field(&document, "helmcharts")).chain([&document]);
                redactor = redactor
                    .with_public_values(&charts.map(|it| field(it, "valuesinline").clone()).collect())
                    .with_object(&document)
                    .with_values(&literals.collect(), &Value::Null);
            }
        }
        redactor
    }

    pub(crate) async fn decrypt(
        &mut self,
        decryptor: &Decryptor<'_>,
        warnings: &mut BTreeSet<String>,
    ) -> Result<(), Findings> {
        let results = join_all(
            self.decryptable
                .iter()
                .map(|(path, it)| decryptor.file(&self.files[path], it.format)),
        )
        .await;
        let mut problems = Findings::default();
        for ((path, usage), result) in self.decryptable.iter().zip(results) {
            let name = self.name(path);
            let Some(plaintext) = result.and_then(|it| problems.record(it.in_file(&name))) else {
                continue;
            };
            if usage.is_patch
                && application::documents(&plaintext, &mut |_| {})
                    .is_ok_and(|all| all.iter().any(|it| meta::kind(it) != "Secret"))
            {
                warnings.insert(format!("{name}: {UNMASKED}"));
            }
            self.plaintext.insert(path.clone(), plaintext);
        }
        problems.finish()
    }
}
