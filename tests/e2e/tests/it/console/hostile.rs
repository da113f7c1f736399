//! A cluster that validates nothing: no real API server stores markup in a label.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

use serde_json::{Value, json};

pub(super) const MARKUP: &str =
    "\"><img src=x onerror=document.title='run'><script>document.title='run'</script>";

fn document(path: &str) -> Value {
    let metadata = json!({"namespace": "default", "name": "marked", "uid": "u1", "resourceVersion": "1", "labels": {"note": MARKUP}});
    let list = |kind: &str, item: Value| json!({"kind": kind, "apiVersion": "v1", "metadata": {"resourceVersion": "1"}, "items": [item]});
    let resource = |name: &str, kind: &str| json!({"name": name, "kind": kind, "namespaced": true, "verbs": ["get", "list", "watch"]});
    match path {
        "/api" => json!({"kind": "APIVersions", "versions": ["v1"]}),
        "/apis" => json!({"kind": "APIGroupList", "groups": []}),
        "/api/v1" => {
            json!({"kind": "APIResourceList", "groupVersion": "v1", "resources": [resource("pods", "Pod"), resource("events", "Event")]})
        }
        "/api/v1/pods" => list(
            "PodList",
            json!({"metadata": metadata, "status": {"phase": MARKUP}}),
        ),
        "/api/v1/events" => list(
            "EventList",
            json!({"metadata": metadata, "involvedObject": {"uid": "u1"}, "reason": "Marked", "message": MARKUP}),
        ),
        _ => json!({"major": "1", "minor": "34", "gitVersion": MARKUP}),
    }
}

fn answer(mut stream: TcpStream) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    let head: Vec<String> = lines
        .by_ref()
        .map_while(Result::ok)
        .take_while(|it| !it.is_empty())
        .collect();
    let target = head
        .first()
        .and_then(|it| it.split(' ').nth(1))
        .unwrap_or_default();
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n"
    )?;
    if target.contains("watch=") {
        // Nothing changes, until the client leaves.
        return lines.try_for_each(|it| it.map(drop));
    }
    write!(stream, "{}", document(target.split('?').next().unwrap()))
}

/// Serves it for the rest of the test run, and returns its PediaCluster.
pub(super) fn start() -> Value {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(|| answer(stream));
        }
    });
    json!({
        "apiVersion": "cluster.clusterpedia.io/v1alpha2", "kind": "PediaCluster", "metadata": {"name": "hostile"},
        "spec": {"apiserver": url, "tokenData": "YW55", "syncResources": [{"group": "", "resources": ["pods", "events"]}]},
    })
}
