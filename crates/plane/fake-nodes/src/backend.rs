//! The backend of simulated pods: logs, and `exec`, `attach` and `portforward` on upgraded connections (see
//! [`crate::exec`] and [`crate::upgrade`]).

use apiserver::{ConnectTarget, PodBackend};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, header};
use jiff::Timestamp;
use kube_http::options::LogOptions;
use kube_http::query::Query;
use kube_http::{Body, RequestInfo, UserInfo};
use machinery::json::list;
use machinery::{ApiError, Reason};
use serde_json::Value;

use crate::container_logs::{self, LogEvent};
use crate::exec;
use crate::snapshot::{name, text};

/// Serves the connect subresources of simulated pods.
#[derive(Debug, Clone, Copy, Default)]
pub struct SimulatedPods;

impl PodBackend for SimulatedPods {
    fn connect(
        &self,
        info: RequestInfo,
        _user: UserInfo,
        target: ConnectTarget,
        request: Request<Body>,
    ) -> BoxFuture<'_, Response<Body>> {
        let result = match info.subresource.as_str() {
            "log" => LogOptions::from_query(&info.name, &query(&request))
                .and_then(|options| log_response(target, &options)),
            "exec" | "attach" => exec::exec_or_attach(&info, target, request),
            "portforward" => exec::port_forward(&info, target.object, request),
            other => Err(ApiError::new(
                Reason::MethodNotAllowed,
                format!(
                    "{} \"{}\" is simulated by tombolo and has no {other}",
                    info.resource, info.name
                ),
            )),
        };
        Box::pin(std::future::ready(
            result.unwrap_or_else(|error| error_response(&error)),
        ))
    }
}

pub(crate) fn query(request: &Request<Body>) -> Query {
    Query::parse(request.uri().query().unwrap_or_default())
}

pub(crate) fn error_response(error: &ApiError) -> Response<Body> {
    let mut response = Response::new(Body::from(Bytes::from(error.to_value().to_string())));
    *response.status_mut() = StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Returns the requested container, which defaults to the only one.
pub(crate) fn select_container<'a>(pod: &'a Value, requested: &str) -> Result<&'a Value, ApiError> {
    let containers_in = |field: &str| list(&pod["spec"][field]).iter();
    if !requested.is_empty() {
        return ["containers", "initContainers", "ephemeralContainers"]
            .into_iter()
            .flat_map(containers_in)
            .find(|container| container["name"] == requested)
            .ok_or_else(|| {
                ApiError::bad_request(format!(
                    "container {requested} is not valid for pod {}",
                    name(pod)
                ))
            });
    }
    match pod["spec"]["containers"].as_array().map(Vec::as_slice) {
        Some([only]) => Ok(only),
        Some(several) => {
            let names: Vec<&str> = several.iter().map(|container| text(container, "/name")).collect();
            Err(ApiError::bad_request(format!(
                "a container name must be specified for pod {}, choose one of: [{}]",
                name(pod),
                names.join(" ")
            )))
        }
        None => Err(ApiError::bad_request(format!(
            "pod {} has no containers",
            name(pod)
        ))),
    }
}

fn log_response(target: ConnectTarget, options: &LogOptions) -> Result<Response<Body>, ApiError> {
    let pod = &target.object;
    let container = select_container(pod, &options.container)?.clone();
    let (container_name, pod_name) = (text(&container, "/name"), name(pod));
    if options.previous {
        return Err(ApiError::bad_request(format!(
            "previous terminated container \"{container_name}\" in pod \"{pod_name}\" not found"
        )));
    }
    let Some((_, state)) = container_logs::container_state(pod, container_name) else {
        return Err(ApiError::bad_request(format!(
            "container \"{container_name}\" in pod \"{pod_name}\" is waiting to start"
        )));
    };
    let started = text(state, "/startedAt");
    let output = container_logs::command_output(pod, &container);
    let has_heartbeat = output.is_none();
    let full_log = format!(
        "{}; started {started}\n{}",
        container_logs::banner(pod, &container),
        output.unwrap_or_default()
    );
    let initial = filter_log(&full_log, started, options);
    let body = if options.follow {
        let followed = container_logs::follow(target, &container, has_heartbeat).filter_map(|event| {
            std::future::ready(match event {
                LogEvent::Line(line) => Some(Ok::<_, kube_http::BoxError>(Bytes::from(line))),
                LogEvent::Exited => None,
            })
        });
        Body::from_stream(futures::stream::iter([Ok(Bytes::from(initial))]).chain(followed))
    } else {
        Body::from(Bytes::from(initial))
    };
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    Ok(response)
}

/// Applies log options to a log whose lines all have the same timestamp.
fn filter_log(full_log: &str, time: &str, options: &LogOptions) -> Vec<u8> {
    let is_older = |since| time.parse::<Timestamp>().is_ok_and(|time| time < since);
    let lines: Vec<&str> = full_log.split_inclusive('\n').collect();
    let limit_or_max =
        |limit: Option<i64>| limit.map_or(usize::MAX, |n| usize::try_from(n).unwrap_or(usize::MAX));
    let line_count = if options.since.is_some_and(is_older) {
        0
    } else {
        limit_or_max(options.tail_lines)
    };
    let mut text = String::new();
    for line in &lines[lines.len().saturating_sub(line_count)..] {
        if options.timestamps {
            text.push_str(time);
            text.push(' ');
        }
        text.push_str(line);
    }
    let mut bytes = text.into_bytes();
    bytes.truncate(limit_or_max(options.limit_bytes));
    bytes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn target(pod: &Value) -> ConnectTarget {
        ConnectTarget::new(pod.clone(), || Box::pin(std::future::ready(None)))
    }

    #[tokio::test(start_paused = true)]
    async fn logs_need_a_running_container() {
        let pod = json!({
            "metadata": {"name": "p", "namespace": "n"},
            "spec": {"containers": [{"name": "a"}, {"name": "b"}, {"name": "d", "args": ["echo", "hi"]}]},
            "status": {"containerStatuses": [
                {"name": "a", "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}},
                {"name": "d", "state": {"waiting": {}}, "lastState": {"terminated": {"startedAt": "T"}}},
            ]},
        });
        let mut outcomes = Vec::new();
        for query in [
            "",
            "container=a",
            "container=a&timestamps=1&limitBytes=7",
            "container=a&tailLines=0",
            "container=a&previous=true",
            "container=b",
            "container=c",
            "container=d",
            "container=d&tailLines=1&timestamps=1&follow=1",
            "container=a&sinceTime=2026-01-01T00:00:01Z",
            "container=a&sinceTime=abc",
            "container=a&tailLines=x",
            "container=a&tailLines=-1",
            "container=a&limitBytes=0",
            "container=a&sinceSeconds=0",
            "container=a&sinceSeconds=1&sinceTime=",
            "container=a&stream=All",
        ] {
            let options = LogOptions::from_query("p", &Query::parse(query));
            outcomes.push(
                match options.and_then(|options| log_response(target(&pod), &options)) {
                    Ok(result) => {
                        let body = http_body_util::BodyExt::collect(result.into_body()).await;
                        String::from_utf8_lossy(&body.unwrap().to_bytes()).into_owned()
                    }
                    Err(error) => format!("{}: {error}", error.code),
                },
            );
        }
        assert_eq!(
            outcomes,
            [
                "400: a container name must be specified for pod p, choose one of: [a b d]",
                "n/p a: simulated by tombolo, nothing runs here; started 2026-01-01T00:00:00Z\n",
                "2026-01",
                "",
                "400: previous terminated container \"a\" in pod \"p\" not found",
                "400: container \"b\" in pod \"p\" is waiting to start",
                "400: container c is not valid for pod p",
                "n/p d: simulated by tombolo, nothing runs here; started T\nhi\n",
                "T hi\n",
                "",
                "400: parsing time \"abc\" as \"2006-01-02T15:04:05Z07:00\": invalid time",
                "400: strconv.ParseInt: parsing \"x\": invalid syntax",
                "422: PodLogOptions \"p\" is invalid: tailLines: Invalid value: -1: must be greater than or equal to 0",
                "422: PodLogOptions \"p\" is invalid: limitBytes: Invalid value: 0: must be greater than 0",
                "422: PodLogOptions \"p\" is invalid: sinceSeconds: Invalid value: 0: must be greater than 0",
                "422: PodLogOptions \"p\" is invalid: []: Forbidden: at most one of `sinceTime` or `sinceSeconds` may \
                 be specified",
                "422: PodLogOptions \"p\" is invalid: stream: Forbidden: may not be specified",
            ]
        );
    }
}
