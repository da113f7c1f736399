use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use clock::ManualClock;
use http::HeaderValue;
use http::header::AUTHORIZATION;
use jiff::{SignedDuration, Timestamp};
use kube_http::authn::{FrontProxyHeaders, WEBSOCKET_TOKEN_PREFIX};
use kube_http::pki::{Identity, Pki};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::json;

use super::*;
use crate::authz::fake::FakeSource;
use crate::tokens::{BoundObject, Claims, ObjectRef, secret_token};

const NOW: i64 = 1_800_000_000;

struct Fixture {
    source: FakeSource,
    pki: Pki,
    env: Env,
    clock: Arc<ManualClock>,
    authenticator: Authenticator,
}

fn fixture() -> Fixture {
    let (env, clock) = clock::Env::with_manual_clock(NOW);
    let source = FakeSource::default();
    let pki = Pki::ephemeral(&[], &env).unwrap();
    let tokens = TokenKeys::from_pem(pki.service_account_key.expose(), "us", &["api".to_owned()]).unwrap();
    source.put(
        "serviceaccounts",
        &json!({"metadata": {"namespace": "shop", "name": "robot", "uid": "u-1"}}),
    );
    let authenticator = Authenticator::new(Config {
        source: Arc::new(source.clone()),
        env: env.clone(),
        tokens: Arc::new(tokens),
        client_cas_pem: Some(pki.ca.certificate_pem().to_owned()),
        front_proxy: Some(
            FrontProxy::new(
                pki.front_proxy_ca.certificate_pem(),
                vec!["front-proxy-client".to_owned()],
                FrontProxyHeaders::default(),
            )
            .unwrap(),
        ),
        anonymous: Anonymous::Allowed,
    })
    .unwrap();
    Fixture {
        source,
        pki,
        env,
        clock,
        authenticator,
    }
}

fn peer(identity: &Identity) -> Peer {
    let chain = CertificateDer::pem_slice_iter(identity.certificate_pem.as_bytes());
    Peer {
        address: None,
        certificates: chain.map(Result::unwrap).collect(),
    }
}

fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        headers.append(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
    }
    headers
}

impl Fixture {
    /// Returns `NAME [GROUPS]` for an accepted request, or else the status code.
    async fn authenticate(&self, peer: &Peer, pairs: &[(&'static str, &str)]) -> String {
        let mut headers = headers(pairs);
        let result = self.authenticator.authenticate(peer, &mut headers).await;
        assert!(
            !headers.contains_key("authorization"),
            "credential headers are stripped"
        );
        match result {
            Ok(user) => format!("{} [{}]", user.name, user.groups.join(" ")),
            Err(error) => {
                if error.code != 503 {
                    assert_eq!(
                        (error.message.as_str(), error.reason),
                        ("Unauthorized", Reason::Unauthorized)
                    );
                }
                error.code.to_string()
            }
        }
    }

    async fn authenticate_bearer(&self, token: &str) -> String {
        self.authenticate(&Peer::default(), &[("authorization", &format!("Bearer {token}"))])
            .await
    }

    fn token(&self, change: impl FnOnce(&mut Claims)) -> String {
        let mut claims = Claims {
            namespace: "shop".into(),
            account: ObjectRef {
                name: "robot".into(),
                uid: "u-1".into(),
            },
            bound: BoundObject::Nothing,
            audiences: vec!["api".into()],
            not_before: NOW,
            expires: Some(NOW + 3_600),
            issued: NOW,
            id: "j".into(),
        };
        change(&mut claims);
        self.authenticator.tokens().sign(&claims).unwrap()
    }
}

const ANONYMOUS: &str = "system:anonymous [system:unauthenticated]";
const ROBOT_USER: &str = "system:serviceaccount:shop:robot \
    [system:serviceaccounts system:serviceaccounts:shop system:authenticated]";

#[tokio::test]
async fn no_credentials_means_anonymous() {
    let fixture = fixture();
    assert_eq!(fixture.authenticate(&Peer::default(), &[]).await, ANONYMOUS);
    for value in [
        "Basic system:anonymous",
        "Basic c3lzdGVtOmFub255bW91czo=",
        "Bearer",
        "Negotiate x",
    ] {
        assert_eq!(
            fixture
                .authenticate(&Peer::default(), &[("authorization", value)])
                .await,
            ANONYMOUS,
            "{value}"
        );
    }
}

#[tokio::test]
async fn accepts_valid_certificates_of_its_own_ca() {
    let fixture = fixture();
    let admin = peer(&fixture.pki.admin);
    assert_eq!(
        fixture.authenticate(&admin, &[]).await,
        "kubernetes-admin [system:masters system:authenticated]"
    );
    let (other, _) = clock::Env::with_manual_clock(NOW);
    let untrusted = Pki::ephemeral(&[], &other).unwrap();
    assert_eq!(fixture.authenticate(&peer(&untrusted.admin), &[]).await, "401");
    let token = format!("Bearer {}", fixture.token(|_| {}));
    assert_eq!(
        fixture
            .authenticate(&peer(&untrusted.admin), &[("authorization", &token)])
            .await,
        ROBOT_USER,
        "a valid token is accepted despite an invalid certificate"
    );
    let nameless = fixture
        .pki
        .ca
        .issue_client("", &[], SignedDuration::from_hours(1), &fixture.env)
        .unwrap();
    assert_eq!(fixture.authenticate(&peer(&nameless), &[]).await, "401");
    assert_eq!(
        fixture.authenticate(&peer(&fixture.pki.serving), &[]).await,
        "401",
        "a serving certificate is not valid for client auth"
    );
    *fixture.clock.0.lock().unwrap() = Timestamp::from_second(NOW + 366 * 24 * 3_600).unwrap();
    assert_eq!(
        fixture.authenticate(&admin, &[]).await,
        "401",
        "a cached certificate still expires"
    );
}

#[tokio::test]
async fn accepts_tokens_while_the_bound_object_exists() {
    let fixture = fixture();
    let unbound_token = fixture.token(|_| {});
    assert_eq!(fixture.authenticate_bearer(&unbound_token).await, ROBOT_USER);
    assert_eq!(
        fixture
            .authenticate_bearer(&fixture.token(|claims| claims.audiences = vec!["vault".into()]))
            .await,
        "401"
    );
    assert_eq!(
        fixture
            .authenticate_bearer(&fixture.token(|claims| claims.expires = Some(NOW)))
            .await,
        "401"
    );
    assert_eq!(
        fixture
            .authenticate_bearer(&fixture.token(|claims| claims.account.uid = "old".into()))
            .await,
        "401"
    );
    let pod = ObjectRef {
        name: "web".into(),
        uid: "p-1".into(),
    };
    let bound = fixture.token(|claims| claims.bound = BoundObject::Pod(pod, None));
    assert_eq!(fixture.authenticate_bearer(&bound).await, "401");
    fixture.source.put(
        "pods",
        &json!({"metadata": {"namespace": "shop", "name": "web", "uid": "p-1"}}),
    );
    assert_eq!(fixture.authenticate_bearer(&bound).await, ROBOT_USER);
    fixture.source.put(
        "pods",
        &json!({"metadata": {"namespace": "shop", "name": "web", "uid": "p-2"}}),
    );
    assert_eq!(
        fixture.authenticate_bearer(&bound).await,
        "401",
        "the pod was replaced"
    );
    fixture.source.remove("serviceaccounts", "shop", "robot");
    assert_eq!(
        fixture.authenticate_bearer(&unbound_token).await,
        "401",
        "deleting the account revokes a cached token"
    );
}

#[tokio::test]
async fn deleting_a_secret_revokes_its_token() {
    let fixture = fixture();
    let account = json!({"metadata": {"namespace": "shop", "name": "robot", "uid": "u-1"}});
    let token = secret_token(fixture.authenticator.tokens(), &account, "robot-token").unwrap();
    assert_eq!(fixture.authenticate_bearer(&token).await, "401");
    let mut secret = json!({
        "type": "kubernetes.io/service-account-token", "data": {"token": STANDARD.encode(&token)},
        "metadata": {
            "namespace": "shop", "name": "robot-token",
            "annotations": {"kubernetes.io/service-account.name": "robot", "kubernetes.io/service-account.uid": "u-1"},
        },
    });
    fixture.source.put("secrets", &secret);
    assert_eq!(fixture.authenticate_bearer(&token).await, ROBOT_USER);
    secret["data"]["token"] = json!(STANDARD.encode("another"));
    fixture.source.put("secrets", &secret);
    assert_eq!(
        fixture.authenticate_bearer(&token).await,
        "401",
        "the Secret was recreated"
    );
    secret["data"]["token"] = json!(STANDARD.encode(&token));
    secret["type"] = json!("Opaque");
    fixture.source.put("secrets", &secret);
    assert_eq!(fixture.authenticate_bearer(&token).await, "401");
    fixture.source.remove("secrets", "shop", "robot-token");
    assert_eq!(fixture.authenticate_bearer(&token).await, "401");
}

#[tokio::test]
async fn accepts_bootstrap_tokens_from_kube_system() {
    let fixture = fixture();
    assert_eq!(
        fixture.authenticate_bearer("abcdef.0123456789abcdef").await,
        "401"
    );
    let data = json!({
        "token-id": STANDARD.encode("abcdef"), "token-secret": STANDARD.encode("0123456789abcdef"),
        "usage-bootstrap-authentication": STANDARD.encode("true"),
    });
    let secret = |namespace: &str| {
        json!({
            "type": "bootstrap.kubernetes.io/token", "data": data,
            "metadata": {"namespace": namespace, "name": "bootstrap-token-abcdef"},
        })
    };
    fixture.source.put("secrets", &secret("default"));
    assert_eq!(
        fixture.authenticate_bearer("abcdef.0123456789abcdef").await,
        "401",
        "the wrong namespace"
    );
    fixture.source.put("secrets", &secret("kube-system"));
    assert_eq!(
        fixture.authenticate_bearer("abcdef.0123456789abcdef").await,
        "system:bootstrap:abcdef [system:bootstrappers system:authenticated]"
    );
}

#[tokio::test]
async fn trusts_headers_only_from_front_proxies() {
    let fixture = fixture();
    let proxy_headers = [
        ("x-remote-user", "ann"),
        ("x-remote-group", "dev"),
        ("x-remote-group", "ops"),
        ("x-remote-extra-clusternet-token", "t"),
    ];
    let proxy = peer(&fixture.pki.front_proxy);
    assert_eq!(
        fixture.authenticate(&proxy, &proxy_headers).await,
        "ann [dev ops system:authenticated]"
    );
    assert_eq!(
        fixture.authenticate(&Peer::default(), &proxy_headers).await,
        ANONYMOUS
    );
    assert_eq!(
        fixture
            .authenticate(&peer(&fixture.pki.admin), &proxy_headers)
            .await,
        "kubernetes-admin [system:masters system:authenticated]",
        "an admin certificate is not a front-proxy certificate"
    );
    let other = fixture
        .pki
        .front_proxy_ca
        .issue_client("somebody-else", &[], SignedDuration::from_hours(1), &fixture.env)
        .unwrap();
    assert_eq!(
        fixture.authenticate(&peer(&other), &proxy_headers).await,
        "401",
        "the proxy's common name is not allowed"
    );
    let mut request_headers = headers(&proxy_headers);
    let user = fixture
        .authenticator
        .authenticate(&proxy, &mut request_headers)
        .await
        .unwrap();
    assert_eq!(user.extra["clusternet-token"], ["t"]);
    assert!(
        request_headers.is_empty(),
        "headers are stripped: {request_headers:?}"
    );
}

/// Go servers accept UTF-8 header values. Invalid UTF-8 must not silently drop one of a user's groups.
#[tokio::test]
async fn front_proxy_names_may_be_non_ascii() {
    let fixture = fixture();
    let proxy = peer(&fixture.pki.front_proxy);
    let proxy_headers = [("x-remote-user", "jörg"), ("x-remote-group", "Gäste")];
    assert_eq!(
        fixture.authenticate(&proxy, &proxy_headers).await,
        "jörg [Gäste system:authenticated]"
    );
    for name in [
        "x-remote-user",
        "x-remote-uid",
        "x-remote-group",
        "x-remote-extra-a",
    ] {
        for (peer, expected) in [(&proxy, Err(401)), (&Peer::default(), Ok("system:anonymous"))] {
            let mut request_headers = headers(&proxy_headers);
            request_headers.append(name, HeaderValue::from_bytes(b"J\xf6rg").unwrap());
            let user = fixture
                .authenticator
                .authenticate(peer, &mut request_headers)
                .await;
            let actual = user.as_ref().map(|user| &*user.name).map_err(|error| error.code);
            assert_eq!(actual, expected, "{name}");
            assert!(
                request_headers.is_empty(),
                "headers are stripped: {request_headers:?}"
            );
        }
    }
}

#[tokio::test]
async fn reads_a_token_from_websocket_protocols() {
    let fixture = fixture();
    let encoded = URL_SAFE_NO_PAD.encode(fixture.token(|_| {}));
    let protocols = format!("v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.{encoded}");
    let mut request_headers = headers(&[("sec-websocket-protocol", &protocols)]);
    let user = fixture
        .authenticator
        .authenticate(&Peer::default(), &mut request_headers)
        .await
        .unwrap();
    assert_eq!(user.name, "system:serviceaccount:shop:robot");
    assert_eq!(request_headers["sec-websocket-protocol"], "v5.channel.k8s.io");
}

#[tokio::test]
async fn rejects_and_strips_a_malformed_websocket_token() {
    let fixture = fixture();
    for encoded in ["YQ==", "_w", "a.b", ""] {
        let protocols = format!("{WEBSOCKET_TOKEN_PREFIX}{encoded}, other");
        let mut request_headers = headers(&[("sec-websocket-protocol", &protocols)]);
        let user = fixture
            .authenticator
            .authenticate(&Peer::default(), &mut request_headers)
            .await;
        assert_eq!(user.unwrap_err().code, 401, "{encoded}");
        assert_eq!(request_headers["sec-websocket-protocol"], "other");
    }
}

#[tokio::test]
async fn rejects_hostile_tokens() {
    let fixture = fixture();
    for token in [
        "x".repeat(1 << 20),
        "a.b.c".to_owned(),
        ".".repeat(5_000),
        "abcdef.0123456789abcdeg".to_owned(),
    ] {
        assert_eq!(fixture.authenticate_bearer(&token).await, "401");
    }
    let mut request_headers = HeaderMap::new();
    request_headers.insert(
        AUTHORIZATION,
        HeaderValue::from_bytes(b"Bearer \xff\xfe").unwrap(),
    );
    let error = fixture
        .authenticator
        .authenticate(&Peer::default(), &mut request_headers)
        .await
        .unwrap_err();
    assert_eq!(error.code, 401);
}

#[tokio::test]
async fn failed_lookup_is_not_a_bad_credential() {
    let fixture = fixture();
    let token = fixture.token(|_| {});
    let expired_token = fixture.token(|claims| claims.expires = Some(NOW - 3_600));
    let untrusted = Pki::ephemeral(&[], &fixture.env).unwrap();
    fixture.source.close();
    for (what, token, expected) in [
        ("a service account", token.as_str(), "503"),
        ("a bootstrap token", "abcdef.0123456789abcdef", "503"),
        ("an expired token needs no lookup", &expired_token, "401"),
        ("a malformed token needs no lookup", "a.b.c", "401"),
    ] {
        assert_eq!(fixture.authenticate_bearer(token).await, expected, "{what}");
    }
    let bearer = format!("Bearer {token}");
    let untrusted_peer = peer(&untrusted.admin);
    assert_eq!(
        fixture
            .authenticate(&untrusted_peer, &[("authorization", &bearer)])
            .await,
        "503",
        "the token may be valid despite the invalid certificate"
    );
    assert_eq!(
        fixture.authenticate(&peer(&fixture.pki.admin), &[]).await,
        "kubernetes-admin [system:masters system:authenticated]",
        "certificates need no store"
    );
    let filter = AuthFilter::new(
        Some(Arc::new(fixture.authenticator)),
        Arc::new(crate::authz::AllowAll),
    );
    let review = json!({"kind": "TokenReview", "spec": {"token": token}});
    let (now, user) = (Timestamp::UNIX_EPOCH, UserInfo::loopback());
    let response = crate::reviews::handle(&filter, now, &user, review).await;
    assert_eq!(
        response.unwrap_err().code,
        503,
        "a TokenReview fails instead of rejecting the token"
    );
}

#[tokio::test]
async fn a_finalizer_keeps_a_token_alive_for_a_minute_only() {
    let fixture = fixture();
    for (seconds_ago, expected) in [(60, ROBOT_USER), (61, "401")] {
        let deleted = Timestamp::from_second(NOW - seconds_ago).unwrap().to_string();
        let metadata =
            json!({"namespace": "shop", "name": "robot", "uid": "u-1", "deletionTimestamp": deleted});
        fixture
            .source
            .put("serviceaccounts", &json!({"metadata": metadata}));
        assert_eq!(
            fixture.authenticate_bearer(&fixture.token(|_| {})).await,
            expected
        );
    }
}

#[tokio::test]
async fn review_ignores_a_client_supplied_status() {
    let filter = AuthFilter::new(
        Some(Arc::new(fixture().authenticator)),
        Arc::new(crate::authz::AllowAll),
    );
    let review =
        json!({"kind": "TokenReview", "spec": {"token": "x"}, "status": {"authenticated": true, "user": {}}});
    let response =
        crate::reviews::handle(&filter, Timestamp::UNIX_EPOCH, &UserInfo::loopback(), review).await;
    assert_eq!(
        response.unwrap()["status"],
        json!({"user": {}, "error": "invalid bearer token"})
    );
}
