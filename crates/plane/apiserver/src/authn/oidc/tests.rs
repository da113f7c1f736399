//! Tests OIDC with an in-memory provider and paused time.

use std::sync::Mutex;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::EncodingKey;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::keys::{MAX_KEY_AGE, MIN_FETCH_INTERVAL};
use super::*;
use crate::tokens::TokenKeys;

const LATENCY: Duration = Duration::from_secs(1);

struct Signer {
    key: EncodingKey,
    jwk: Value,
}

impl Signer {
    fn new() -> Self {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let jwk = TokenKeys::from_pem(&pair.serialize_pem(), "", &[])
            .unwrap()
            .jwks()["keys"][0]
            .take();
        Self {
            key: EncodingKey::from_ec_der(pair.serialized_der()),
            jwk,
        }
    }

    fn sign(&self, header: &Value, claim_overrides: &Value) -> String {
        let signing_input = signing_input(header, claim_overrides);
        let signature = jsonwebtoken::crypto::sign(signing_input.as_bytes(), &self.key, Algorithm::ES256);
        format!("{signing_input}.{}", signature.unwrap())
    }

    fn token(&self, claim_overrides: &Value) -> String {
        self.sign(&json!({"alg": "ES256", "kid": self.jwk["kid"]}), claim_overrides)
    }
}

fn signing_input(header: &Value, claim_overrides: &Value) -> String {
    let mut claims = json!({"iss": "https://id", "aud": "hub", "exp": 1, "sub": "ann", "team": "a"});
    let fields = claims.as_object_mut().unwrap();
    fields.extend(claim_overrides.as_object().cloned().unwrap_or_default());
    fields.retain(|_, value| !value.is_null());
    [header, &claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".")
}

#[derive(Default)]
struct FakeProvider {
    /// The published JWK set; `None` during an outage.
    jwks: Option<Value>,
    fetch_count: usize,
}

struct Fixture {
    oidc: Oidc,
    provider: Arc<Mutex<FakeProvider>>,
}

impl Fixture {
    fn new(signer: &Signer) -> Self {
        let provider = Arc::new(Mutex::new(FakeProvider::default()));
        let provider_state = provider.clone();
        let keys = KeySet::new(move || {
            let mut provider_state = provider_state.lock().unwrap();
            provider_state.fetch_count += 1;
            let jwks = provider_state.jwks.clone();
            Box::pin(async move {
                sleep(LATENCY).await;
                jwks
            })
        });
        let config = OidcConfig {
            issuer: "https://id".into(),
            client_id: "hub".into(),
            ca_pem: None,
            algorithms: ["ES256", "RS256"].map(|name| name.parse().unwrap()).into(),
            username_claim: "sub".into(),
            username_prefix: String::new(),
            groups_claim: Some("groups".into()),
            groups_prefix: "id:".into(),
            required_claims: vec![("team".into(), "a".into())],
        };
        let fixture = Self {
            oidc: Oidc { config, keys },
            provider,
        };
        fixture.publish(Some(signer));
        fixture
    }

    fn publish(&self, signer: Option<&Signer>) {
        self.provider.lock().unwrap().jwks =
            signer.map(|signer| json!({"keys": [{"kty": "oct", "k": "AA"}, signer.jwk]}));
    }

    async fn user(&self, token: &str) -> Result<UserInfo, IdTokenError> {
        self.oidc.user(token, jiff::Timestamp::UNIX_EPOCH).await
    }

    async fn accepts(&self, signer: &Signer) -> bool {
        self.user(&signer.token(&Value::Null)).await.is_ok()
    }
}

#[tokio::test(start_paused = true)]
async fn maps_claims_to_a_user() {
    let signer = Signer::new();
    let mut fixture = Fixture::new(&signer);
    let token =
        signer.token(&json!({"aud": ["x", "hub"], "nbf": 60, "exp": 0.5, "groups": "dev", "email": "a@b"}));
    for (claim, prefix, name) in [
        ("sub", "", "https://id#ann"),
        ("sub", "-", "ann"),
        ("email", "", "a@b"),
        ("email", "id:", "id:a@b"),
    ] {
        fixture.oidc.config.username_claim = claim.into();
        fixture.oidc.config.username_prefix = prefix.into();
        assert_eq!(fixture.user(&token).await, Ok(UserInfo::new(name, &["id:dev"])));
    }
    let unverified = signer.token(&json!({"email": "a@b", "email_verified": false}));
    assert_eq!(
        fixture.user(&unverified).await,
        Err(IdTokenError::Claim("email_verified".into()))
    );
}

#[tokio::test(start_paused = true)]
async fn rejects_signed_tokens_with_a_wrong_claim() {
    let signer = Signer::new();
    let fixture = Fixture::new(&signer);
    let invalid_claims = json!({
        "iss": ["https://id/", null], "aud": ["other", [], null], "exp": [0, "0", "inf", null], "nbf": [61, "61"],
        "sub": ["", null], "team": ["b", ["a"], null], "groups": [1, [1]],
    });
    for (claim, values) in invalid_claims.as_object().unwrap() {
        for value in values.as_array().unwrap() {
            let result = fixture.user(&signer.token(&json!({claim: value}))).await;
            assert_eq!(result, Err(IdTokenError::Claim(claim.clone())), "{value}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn accepts_quoted_time_claims() {
    let signer = Signer::new();
    let token = signer.token(&json!({"exp": "9", "nbf": "0"}));
    assert!(Fixture::new(&signer).user(&token).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn rejects_forgeries() {
    let (signer, forger, no_overrides) = (Signer::new(), Signer::new(), &Value::Null);
    let fixture = Fixture::new(&signer);
    let header = &json!({"alg": "ES256"});
    let valid_token = signer.sign(header, no_overrides);
    assert!(fixture.user(&valid_token).await.is_ok());
    let (signed, signature) = valid_token.rsplit_once('.').unwrap();
    for (token, error) in [
        (
            format!("{}.", signing_input(&json!({"alg": "none"}), no_overrides)),
            IdTokenError::Header,
        ),
        (
            signer.sign(&json!({"alg": "HS256"}), no_overrides),
            IdTokenError::Header,
        ),
        (
            signer.sign(&json!({"alg": "ES384"}), no_overrides),
            IdTokenError::Header,
        ),
        (
            signer.sign(&json!({"alg": "ES256", "crit": ["b64"]}), no_overrides),
            IdTokenError::Header,
        ),
        (
            signer.sign(&json!({"alg": "RS256"}), no_overrides),
            IdTokenError::Signature,
        ),
        (
            forger.sign(&json!({"alg": "ES256", "kid": signer.jwk["kid"]}), no_overrides),
            IdTokenError::Signature,
        ),
        (
            forger.sign(
                &json!({"alg": "ES256", "jwk": forger.jwk, "jku": "https://evil"}),
                no_overrides,
            ),
            IdTokenError::Signature,
        ),
        (
            format!("{}.{signature}", signing_input(header, &json!({"sub": "root"}))),
            IdTokenError::Signature,
        ),
        (format!("{signed}."), IdTokenError::Signature),
        (
            format!("{signed}.{}", URL_SAFE_NO_PAD.encode([0; 64])),
            IdTokenError::Signature,
        ),
    ] {
        assert_eq!(fixture.user(&token).await, Err(error), "{token}");
    }
    assert!("HS256".parse::<SigningAlgorithm>().is_err());
}

#[tokio::test(start_paused = true)]
async fn follows_a_rotation_without_flooding_the_provider() {
    let (old, new) = (Signer::new(), Signer::new());
    let fixture = Fixture::new(&old);
    assert_eq!(
        tokio::join!(fixture.accepts(&old), fixture.accepts(&old)),
        (true, true)
    );
    fixture.publish(Some(&new));
    assert!(!fixture.accepts(&new).await, "key fetches are rate-limited");
    sleep(MIN_FETCH_INTERVAL).await;
    assert!(fixture.accepts(&new).await && !fixture.accepts(&old).await);
    assert_eq!(fixture.provider.lock().unwrap().fetch_count, 2);

    fixture.publish(Some(&old));
    sleep(MAX_KEY_AGE).await;
    fixture.accepts(&new).await;
    sleep(2 * LATENCY).await;
    assert!(
        !fixture.accepts(&new).await,
        "a revoked key expires even if no unknown key triggers a fetch"
    );
}

#[tokio::test(start_paused = true)]
async fn cached_keys_work_during_a_provider_outage() {
    let signer = Signer::new();
    let fixture = Fixture::new(&signer);
    assert!(fixture.accepts(&signer).await);
    fixture.publish(None);
    for _ in 0..3 {
        sleep(MAX_KEY_AGE).await;
        let begin = Instant::now();
        assert!(fixture.accepts(&signer).await);
        assert_eq!(begin.elapsed(), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn accepts_tokens_up_to_the_header_size_limit() {
    use crate::authn::{Anonymous, Authenticator, Config};
    let (signer, audiences) = (Signer::new(), ["api".to_owned()]);
    let (env, _) = clock::Env::with_manual_clock(0);
    let mut authenticator = Authenticator::new(Config {
        source: Arc::new(crate::authz::fake::FakeSource::default()),
        tokens: Arc::new(TokenKeys::seeded(&env, "https://api", &audiences).unwrap()),
        env,
        client_cas_pem: None,
        front_proxy: None,
        anonymous: Anonymous::Allowed,
    })
    .unwrap();
    authenticator.set_oidc(Fixture::new(&signer).oidc);
    for (bytes, accepted) in [(1, true), (48_000, true), (50_000, false)] {
        let token = signer.token(&json!({"exp": 600, "groups": "g".repeat(bytes)}));
        let result = authenticator.authenticate_token(&token, &audiences).await;
        assert_eq!(result.is_ok(), accepted, "{bytes}");
    }
}
