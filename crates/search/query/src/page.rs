//! Page positions and their continue tokens.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use machinery::ApiError;
use serde_json::json;

use crate::{Query, invalid_parameter};

/// The prefix of every opaque token; a new format takes a new prefix.
const TOKEN_PREFIX: &str = "v1.";

/// An object's position in the default order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageKey {
    pub cluster: String,
    pub namespace: String,
    pub name: String,
    /// The database's type ID of the object's resource.
    pub type_id: i64,
}

/// The start of a page.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct PagePosition {
    /// How many objects come before it. They are skipped unless `after` is set.
    pub offset: i64,
    /// The last object of the page before, in the default order.
    pub after: Option<PageKey>,
    /// The sequence number of the first page.
    pub sequence: Option<u64>,
}

impl Query {
    /// Moves to the page that a continue token names. As in Clusterpedia, a negative number or an unrecognized token
    /// selects the first page.
    ///
    /// # Errors
    /// 400 for a damaged token, or one from a list in another order.
    pub fn resume(&mut self, token: &str) -> Result<(), ApiError> {
        let Some(encoded) = token.strip_prefix(TOKEN_PREFIX) else {
            let offset = token.parse().unwrap_or(0).max(0);
            self.position = PagePosition {
                offset,
                ..PagePosition::default()
            };
            return Ok(());
        };
        let position = decode(encoded).filter(|position| position.after.is_some() == self.order.is_empty());
        let problem = "the token is damaged or belongs to a list in another order; list again without it";
        self.position = position.ok_or_else(|| invalid_parameter("continue", token, problem))?;
        Ok(())
    }

    /// The continue token after a page of `count` objects that ends with `last`, in a list that began at `sequence`.
    pub fn continue_token(&self, count: usize, last: &PageKey, sequence: u64) -> String {
        let offset = self
            .position
            .offset
            .saturating_add(count.try_into().unwrap_or(i64::MAX));
        if self.with_continue {
            return offset.to_string();
        }
        let after =
            self.order
                .is_empty()
                .then_some((&last.cluster, &last.namespace, &last.name, last.type_id));
        format!(
            "{TOKEN_PREFIX}{}",
            URL_SAFE_NO_PAD.encode(json!([sequence, offset, after]).to_string())
        )
    }
}

fn decode(encoded: &str) -> Option<PagePosition> {
    type Token = (u64, i64, Option<(String, String, String, i64)>);
    let (sequence, offset, after): Token =
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?;
    let after = after.map(|(cluster, namespace, name, type_id)| PageKey {
        cluster,
        namespace,
        name,
        type_id,
    });
    let has_nul = |key: &PageKey| {
        [&key.cluster, &key.namespace, &key.name]
            .iter()
            .any(|part| part.contains('\0'))
    };
    (offset >= 0 && !after.as_ref().is_some_and(has_nul)).then_some(PagePosition {
        offset,
        after,
        sequence: Some(sequence),
    })
}
