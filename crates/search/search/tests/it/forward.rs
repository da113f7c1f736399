//! Tests of request forwarding.

use http::Request;
use search::{Forwarding, Gates};

use crate::fleet::{API_PREFIX, AccessRules, Host, Member};

#[tokio::test]
async fn forwarding_and_cluster_credentials_are_opt_in() {
    let (mut host, member) = (Host::start().await, Member::start().await);
    host.import("a", &member).await;
    host.stop_sync().await;
    member.put_config_map("web", "live", "front").await;
    let send_request = async |host: &Host, path: &str, token: Option<&str>| {
        let mut request = Request::get(format!("{API_PREFIX}/resources/clusters/a{path}"))
            .header("x-clusterpedia-forward", "true");
        if let Some(token) = token {
            request = request.header("x-clusterpedia-proxy-token", token);
        }
        let status = host
            .plane
            .client
            .request(request.body(Vec::new()).unwrap())
            .await
            .unwrap()
            .status();
        (
            status.as_u16(),
            std::mem::take(&mut *member.credential.lock().unwrap()),
        )
    };
    let (live, unsynced) = ("/api/v1/namespaces/web/configmaps/live", "/api/v1/secrets");
    assert_eq!(send_request(&host, live, None).await.0, 403);

    host.config.gates = Gates::parse("AllowProxyRequestToClusters=true").unwrap();
    host.restart_api(AccessRules(Vec::new()));
    assert_eq!(send_request(&host, live, None).await, (200, String::new()));
    assert_eq!(
        send_request(&host, live, Some("mine")).await,
        (200, "Bearer mine".to_owned())
    );
    assert_eq!(send_request(&host, unsynced, None).await.0, 404);
    assert_eq!(
        send_request(&host, "/api/v1/namespaces/web/configmaps/..%2Fsecrets", None)
            .await
            .0,
        400
    );

    host.config.forwarding = Forwarding {
        use_cluster_credential: true,
        allow_unsynced_resources: true,
        ..Forwarding::default()
    };
    host.restart_api(AccessRules(Vec::new()));
    assert_eq!(
        send_request(&host, unsynced, None).await,
        (200, "Bearer token".to_owned())
    );
    assert_eq!(
        send_request(&host, unsynced, Some("mine")).await,
        (200, "Bearer mine".to_owned())
    );
}
