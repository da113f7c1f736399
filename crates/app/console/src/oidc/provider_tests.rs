//! Sign-ins at a scripted provider on loopback.

use kube_http::{plain, respond};
use serde_json::json;

use super::*;

/// Starts a provider that gives these responses to all requests but discovery.
async fn provider(responses: Vec<(u16, Value)>) -> Arc<Provider> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let url = format!("{issuer}/any");
    let metadata = json!({"issuer": issuer, "authorization_endpoint": url, "token_endpoint": url, "userinfo_endpoint": url});
    let responses = Mutex::new(responses.into_iter());
    let handler: plain::Handler = Arc::new(move |request| {
        let (code, body) = match request.uri().path() {
            "/any" => responses.locked().next().unwrap(),
            _ => (200, metadata.clone()),
        };
        Box::pin(async move {
            respond::bytes(
                code.try_into().unwrap(),
                "application/json",
                body.to_string().into(),
            )
        })
    });
    tokio::spawn(plain::serve_async(listener, 4_096, handler));
    let origin = Origin::of_secure_url(&issuer.parse().unwrap()).unwrap();
    let tokens = OidcConfig {
        issuer,
        client_id: "console".into(),
        ca_pem: None,
        algorithms: Vec::new(),
        username_claim: "email".into(),
        username_prefix: String::new(),
        groups_claim: Some("groups".into()),
        groups_prefix: "oidc:".into(),
        required_claims: Vec::new(),
    };
    let settings = OidcSettings {
        tokens,
        client_secret_file: None,
        scopes: Vec::new(),
        groups: Vec::new(),
    };
    Provider::new(settings, &origin, Env::with_manual_clock(0).0).unwrap()
}

fn sign_in(provider: &Arc<Provider>, name: &str, expires: Timestamp) -> Arc<SignIn> {
    let identity = Identity {
        name: name.into(),
        groups: Vec::new(),
        has_group_overage: false,
    };
    let first = Grant {
        identity,
        subject: "s".into(),
        expires,
        refresh_token: Some(RefreshToken::new("r".into())),
        auth_type: AuthType::BasicAuth,
        last_refresh: Refresh::Succeeded,
    };
    Arc::new(SignIn {
        provider: provider.clone(),
        first,
        latest: RefreshCache::default(),
        successor: OnceLock::new(),
    })
}

fn tokens() -> Value {
    json!({"access_token": "a", "token_type": "Bearer"})
}

#[tokio::test]
async fn only_a_verdict_of_the_provider_ends_a_session() {
    let (valid, expired) = (Timestamp::MAX, Timestamp::MIN);
    let mut renewed = tokens();
    renewed["expires_in"] = json!("60");
    for (code, error, expires, has_successor, expected) in [
        (500, "invalid_request", valid, false, Some("first")),
        (429, "invalid_grant", valid, false, Some("first")),
        (503, "", expired, false, Some("first")),
        (400, "invalid_request", valid, false, None),
        (400, "invalid_request", valid, true, Some("second")),
        (400, "invalid_request", expired, true, None),
        (400, "invalid_grant", valid, true, None),
    ] {
        let provider = provider(vec![(code, json!({"error": error})), (200, renewed.clone())]).await;
        let first = sign_in(&provider, "first", expires);
        if has_successor {
            first
                .successor
                .get_or_init(|| sign_in(&provider, "second", valid));
        }
        let refresh = |_| first.clone().load(Some(Some(first.first.clone())));
        first.latest.reload(String::new(), refresh).await;
        assert_eq!(
            first.identity().await.map(|it| it.name).as_deref(),
            expected,
            "{code} {error} {expires}"
        );
    }
}

#[tokio::test]
async fn userinfo_gives_groups_only_to_its_own_subject() {
    for (subject, groups, is_taken) in [
        ("s", json!(["a"]), true),
        ("s", json!("a"), true),
        ("other", json!(["a"]), false),
    ] {
        let provider = provider(vec![(200, json!({"sub": subject, "groups": groups}))]).await;
        let found = provider
            .userinfo_groups(&serde_json::from_value(tokens()).unwrap(), &json!("s"), "groups")
            .await;
        assert_eq!(found.ok(), is_taken.then(|| vec!["oidc:a".to_owned()]));
    }
}

#[tokio::test]
async fn a_provider_without_the_offline_scope_is_asked_as_google_expects() {
    let provider = provider(Vec::new()).await;
    provider.needs_consent.store(true, Ordering::Relaxed);
    let url = provider.authorize().await.unwrap().url;
    assert!(url.contains("access_type=offline&prompt=consent"), "{url}");
}

#[tokio::test]
async fn a_refused_code_is_not_sent_again() {
    let refusal = json!({"error": "not_allowed", "error_description": "Offline tokens not allowed for the user or client"});
    let provider = provider(vec![(400, refusal.clone()), (400, refusal)]).await;
    let verifier = "v".repeat(43);
    assert!(
        provider.exchange("first", &verifier).await.unwrap().is_none(),
        "the sign-in is repeated"
    );
    let error = provider.exchange("second", &verifier).await.err().unwrap();
    assert!(error.message.contains("Offline tokens not allowed"), "{error}");
}
