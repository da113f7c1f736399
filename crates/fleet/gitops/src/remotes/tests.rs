//! Downloads from servers on loopback.

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;

struct Server {
    url: String,
    /// The head of each request.
    requests: Arc<Mutex<Vec<String>>>,
}

/// `respond` maps a request's path and head to a response, from its status code on.
async fn serve(respond: impl Fn(&str, &str) -> String + Send + 'static) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = Server {
        url: format!("http://{}", listener.local_addr().unwrap()),
        requests: Arc::default(),
    };
    let requests = Arc::clone(&server.requests);
    tokio::spawn(async move {
        loop {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let response = format!(
                "HTTP/1.0 {}",
                respond(head.split([' ', '?']).nth(1).unwrap(), &head)
            );
            requests.locked().push(head);
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    server
}

fn ok(body: impl std::fmt::Display) -> String {
    format!("200 OK\r\n\r\n{body}")
}

fn redirect(url: &str) -> String {
    format!("302 Found\r\nLocation: {url}\r\n\r\n")
}

fn remotes(own: &Server, prefixes: &[&str], token: &str, attempt: &Attempt) -> Remotes {
    let source = json!({"spec": {"url": format!("{}/own", own.url), "remotes": prefixes, "insecure": true}});
    let secret = json!({"data": {"bearerToken": fleet_api::secret::encode(token)}});
    Remotes::new(
        &source,
        Credentials::from_secret(&secret).unwrap(),
        false,
        attempt.clone(),
    )
}

async fn settle<T>(remotes: &Remotes, get: impl Fn(&Remotes) -> T) -> T {
    loop {
        let result = get(remotes);
        if !remotes.attempt.is_pending() {
            return result;
        }
        remotes.attempt.wait().await;
    }
}

#[tokio::test]
async fn a_chart_that_is_pinned_by_digest_has_that_manifest_whatever_its_version() {
    let digest = |text: &str| Digest::from_bytes(text.as_bytes()).to_string();
    let manifest = |content: &str| {
        json!({"schemaVersion": 2, "config": {"mediaType": "", "digest": "", "size": 0},
            "layers": [{"size": 6, "mediaType": "application/tar+gzip", "digest": digest(content)}]})
        .to_string()
    };
    let (pinned, newest, forged) = (manifest("pinned"), manifest("newest"), digest("forged"));
    let pin = digest(&pinned);
    let own = serve(move |path, _| match path.rsplit('/').next().unwrap() {
        "list" => ok(json!({"tags": ["2.0.0"]})),
        it if it == digest(&pinned) => ok(&pinned),
        it if it == digest("pinned") => ok("pinned"),
        it if it == digest("newest") => ok("newest"),
        _ => ok(&newest),
    })
    .await;
    let registry = own.url.replace("http", "oci");
    let remotes = remotes(&own, &[&own.url, &registry], "s3cr3t", &Attempt::default());
    let pull =
        async |name: &str, version: &str| settle(&remotes, |it| it.chart(&registry, name, version)).await;

    assert_eq!(&*pull("web", "").await.unwrap(), b"newest");
    for version in ["", "2.x", "2.0.0"] {
        assert_eq!(&*pull(&format!("web@{pin}"), version).await.unwrap(), b"pinned");
    }
    let error = pull(&format!("web@{forged}"), "").await.unwrap_err().to_string();
    assert!(
        error.contains(&format!("does not have the digest {forged}")),
        "{error}"
    );
}

#[tokio::test]
async fn no_response_leads_a_request_or_a_credential_to_another_host() {
    type Get = fn(&Remotes, &str) -> Result<Arc<[u8]>, Finding>;
    let cases: [Get; 5] = [
        |it, url| it.file(&format!("{url}/file")),
        |it, url| it.chart(url, "web", "1.x"),
        |it, url| it.chart(&url.replace("http", "oci"), "public", "1.0.0"),
        |it, url| it.chart(&url.replace("http", "oci"), "public", "1.x"),
        |it, url| it.chart(&url.replace("http", "oci"), "private", "1.0.0"),
    ];
    for get in cases {
        let other = serve(|path, _| {
            ok(if path == "/token" {
                r#"{"token": "issued"}"#
            } else {
                "content"
            })
        })
        .await;
        let url = other.url.clone();
        let own = serve(move |path, head| match path {
            "/index.yaml" => ok(json!({"entries": {"web": [{"version": "1.2.0", "urls": [format!("{url}/web.tgz")]}]}})),
            "/v2/public/tags/list" => "200 OK\r\nLink: <next>; rel=\"next\"\r\n\r\n{\"tags\": [\"0.1.0\"]}".to_owned(),
            "/v2/public/tags/next" => ok(json!({"tags": ["1.0.0", "2.0.0"]})),
            _ if path.contains("private") && !head.contains("issued") => format!("401 No\r\nWWW-Authenticate: Bearer realm=\"{url}/token\"\r\n\r\n"),
            _ if path.ends_with("manifests/1.0.0") => ok(json!({"schemaVersion": 2, "config": {"mediaType": "", "digest": "", "size": 0},
                "layers": [{"size": 7, "mediaType": "application/tar+gzip", "digest": Digest::from_bytes(b"content").to_string()}]})),
            _ => redirect(&format!("{url}/blob?signature=signed")),
        }).await;
        let (attempt, prefixes) = (
            Attempt::default(),
            [&*own.url, &own.url.replace("http", "oci"), &other.url],
        );
        let with = async |count: usize| {
            settle(&remotes(&own, &prefixes[..count], "s3cr3t", &attempt), |it| {
                get(it, &own.url)
            })
            .await
        };

        let error = with(2).await.unwrap_err().to_string();
        assert!(
            error.ends_with(&format!("--remote {}", other.url)) && !error.contains("signed"),
            "{error}"
        );
        assert_eq!(other.requests.locked().len(), 0);
        assert_eq!(*with(3).await.unwrap(), *b"content");
        assert!(!other.requests.locked().concat().contains("Bearer"));
        assert_eq!(
            with(2).await.map_err(|it| it.to_string()),
            Err(error),
            "the cache must not widen what is allowed"
        );
    }
}

#[tokio::test]
async fn a_download_is_shared_only_with_the_same_credentials() {
    let own = serve(|_, head| {
        if head.contains("Bearer right") {
            ok("content")
        } else {
            "401 No\r\n\r\n".to_owned()
        }
    })
    .await;
    let (attempt, url) = (Attempt::default(), format!("{}/file", own.url));
    for (token, requests) in [("right", 1), ("right", 1), ("wrong", 2)] {
        let result = settle(&remotes(&own, &[&own.url], token, &attempt), |it| it.file(&url)).await;
        assert_eq!(
            (result.is_ok(), own.requests.locked().len()),
            (token == "right", requests)
        );
    }
}

#[tokio::test]
async fn a_later_commit_sees_whether_a_file_has_changed() {
    let contents = Mutex::new(["one", "one", "two"].into_iter());
    let (own, cache) = (
        serve(move |_, _| ok(contents.locked().next().unwrap())).await,
        Arc::default(),
    );
    let next = || {
        let now = tokio::time::Instant::now();
        remotes(&own, &[&own.url], "token", &Attempt::new(&cache, now, now))
    };
    let first = next();
    settle(&first, |it| it.file(&format!("{}/file", own.url)))
        .await
        .unwrap();
    for is_unchanged in [true, false] {
        assert_eq!(
            settle(&next(), |it| it.are_unchanged(&first.resolved())).await,
            is_unchanged
        );
    }
}

#[tokio::test]
async fn redirects_and_remotes_are_limited() {
    let own = serve(|_, _| redirect("/again")).await;
    let (remotes, url) = (
        remotes(&own, &[&own.url], "token", &Attempt::default()),
        format!("{}/file", own.url),
    );
    assert!(
        settle(&remotes, |it| it.file(&url))
            .await
            .unwrap_err()
            .cause
            .ends_with("more than 10 times")
    );
    let accepted =
        (0..=MAX_INPUTS).flat_map(|it| remotes.record(Input::File(it.to_string()), String::new(), 1));
    assert_eq!(accepted.count(), MAX_INPUTS);

    let of_team = Remotes::new(
        &json!({"spec": {"remotes": [own.url]}}),
        Credentials::default(),
        true,
        Attempt::default(),
    );
    assert!(of_team.file(&url).unwrap_err().cause.ends_with("only over HTTPS"));
}

#[tokio::test]
async fn the_credentials_go_only_where_an_app_project_allows() {
    let own = serve(|_, head| {
        if head.contains("s3cr3t") {
            ok(json!({"entries": {"web": [{"version": "1.0.0", "urls": ["web.tgz"]}]}}))
        } else {
            "401 No\r\n\r\n".to_owned()
        }
    })
    .await;
    let url = format!("{}/own", own.url);
    let moved = url.clone();
    let tenant = serve(move |_, _| redirect(&moved)).await;
    let (root, below) = (
        remotes(&own, &[&own.url, &tenant.url], "s3cr3t", &Attempt::default()),
        |it: &str| format!("{}/{it}", own.url),
    );
    let denied = "only the repositories in the AppProject's sourceRepos";
    for (patterns, url, expected) in [
        (None, &url, ""),
        (Some(vec![below("*")]), &url, ""),
        (Some(vec![]), &below("tenant"), ""),
        (Some(vec![below("tenant")]), &url, denied),
        (
            Some(vec!["*".to_owned(), format!("!{url}")]),
            &format!("{url}.git/"),
            denied,
        ),
        (
            Some(vec![format!("{}/*", tenant.url)]),
            &format!("{}/moved", tenant.url),
            "401",
        ),
    ] {
        let remotes = root.of_project(&Repository {
            url: below("tenant"),
            reference: String::new(),
            secrets: Vec::new(),
            insecure: false,
            source_repos: patterns.clone(),
            project: String::new(),
        });
        let error = settle(&remotes, |it| it.chart(url, "web", "1.0.0"))
            .await
            .err()
            .map(|it| it.to_string())
            .unwrap_or_default();
        assert!(
            error.contains(expected) && error.is_empty() == expected.is_empty(),
            "{url}: {error}"
        );
        assert_eq!(
            settle(&remotes, |it| it.file(url)).await.is_ok(),
            patterns.is_none(),
            "{url}"
        );
    }
}
