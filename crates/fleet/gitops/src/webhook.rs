//! `POST /sources/NAMESPACE/NAME` makes a Source check its repository. The body is only authenticated, never parsed.

use std::sync::Arc;

use aws_lc_rs::{constant_time, hmac};
use bytes::Bytes;
use clock::Env;
use data_encoding::HEXLOWER;
use fleet_api::kubernetes::SECRETS;
use fleet_api::sources::{FETCH, SOURCES};
use http::{Method, Request, StatusCode};
use k8s_client::{Client, Patch};
use machinery::names::is_dns1123_subdomain;
use runtime::Chain;
use serde_json::json;
use tokio::net::TcpListener;

const MAX_BODY_BYTES: usize = 4 << 20;

pub(crate) async fn serve(listener: TcpListener, client: Client, env: Env) {
    let handler: kube_http::plain::Handler = Arc::new(move |request| {
        let (client, env) = (client.clone(), env.clone());
        Box::pin(async move {
            let (status, text) = handle(&client, &env, &request).await.unwrap_or_else(|error| {
                tracing::warn!(error = %Chain(&error), "cannot handle a Source's webhook");
                (StatusCode::SERVICE_UNAVAILABLE, "the hub is unavailable\n")
            });
            kube_http::respond::bytes(status, "text/plain", text.into())
        })
    });
    kube_http::plain::serve_async(listener, MAX_BODY_BYTES, handler).await;
}

async fn handle(
    client: &Client,
    env: &Env,
    request: &Request<Bytes>,
) -> Result<(StatusCode, &'static str), k8s_client::Error> {
    let key = request
        .uri()
        .path()
        .strip_prefix("/sources/")
        .and_then(|it| it.split_once('/'));
    let is_name = |name: &str| is_dns1123_subdomain(name).is_ok();
    let Some((namespace, name)) =
        key.filter(|it| request.method() == Method::POST && is_name(it.0) && is_name(it.1))
    else {
        return Ok((StatusCode::NOT_FOUND, "expected POST /sources/NAMESPACE/NAME\n"));
    };
    let source = client
        .get_opt(&SOURCES, Some(namespace), name)
        .await?
        .unwrap_or_default();
    let secret = match Some(
        fleet_api::sources::Source::view(&source)
            .spec()
            .webhook_secret_ref()
            .name(),
    )
    .filter(|it| is_name(it))
    {
        Some(secret) => client.get_opt(&SECRETS, Some(namespace), secret).await?,
        None => None,
    };
    if !secret
        .and_then(|it| fleet_api::secret::text(&it, "token"))
        .is_some_and(|token| is_authentic(request, token.trim()))
    {
        return Ok((
            StatusCode::FORBIDDEN,
            "no Source of this name has this token in the Secret of spec.webhookSecretRef\n",
        ));
    }
    let patch = json!({"metadata": {"annotations": {FETCH: env.now().to_string()}}});
    client
        .patch(&SOURCES, Some(namespace), name, None, Patch::Merge, &patch)
        .await?;
    Ok((StatusCode::ACCEPTED, "fetch requested\n"))
}

pub(crate) fn is_authentic(request: &Request<Bytes>, token: &str) -> bool {
    let digest = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, token.as_bytes()),
        request.body(),
    );
    let (signature, bearer) = (
        format!("sha256={}", HEXLOWER.encode(digest.as_ref())),
        format!("Bearer {token}"),
    );
    let accepted = [
        ("x-hub-signature-256", &*signature),
        ("x-hub-signature", &signature),
        ("x-signature", &signature),
        ("x-gitlab-token", token),
        ("authorization", &bearer),
    ];
    let matches = |(header, expected): (&str, &str)| {
        request.headers().get(header).is_some_and(|it| {
            constant_time::verify_slices_are_equal(it.as_bytes(), expected.as_bytes()).is_ok()
        })
    };
    !token.is_empty() && accepted.into_iter().any(matches)
}
