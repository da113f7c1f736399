//! The test fixture: an API server, an EdgeX instance, and a dock that syncs them. The dock's requests are recorded,
//! and tests can inject failures.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use edge_api::builtin::CRDS;
use edge_api::device::NAME_LABEL;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use iot::edgex::EdgeX;
use iot::simulator::Simulator;
use iot::{Config, Dock, Scope};
use iot_plan::Kind;
use k8s_client::controller::Manager;
use k8s_client::{BoxError, CancellationToken, Client, Connection, ListOptions, Trust};
use machinery::json::list;
use serde_json::{Value, json};
use testplane::TestPlane;
use tokio::time::{Instant, sleep};

pub(crate) const POLL_PERIOD: Duration = Duration::from_secs(1);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const NAMESPACE: Option<&str> = Some("default");
/// The name prefix of the objects that tests create in EdgeX.
const PREFIX: &str = "T-";

/// A fault injected in place of EdgeX's response.
pub(crate) enum Fault {
    RefuseConnection,
    Hang,
    Respond(u16, String),
}

/// A request of the dock.
#[derive(Debug, Clone)]
pub(crate) struct RecordedRequest {
    /// The request line, such as `metadata GET device/all?offset=0&limit=-1`.
    pub(crate) line: String,
    pub(crate) body: Value,
    pub(crate) authorization: Option<String>,
}

type FaultRule = Box<dyn Fn(&str) -> Option<Fault> + Send + Sync>;

#[derive(Default)]
struct Interceptor {
    calls: Vec<RecordedRequest>,
    rule: Option<FaultRule>,
}

/// One EdgeX instance.
pub(crate) struct Site {
    services: [Client; 2],
    interceptor: Arc<Mutex<Interceptor>>,
    /// The test's own client, whose requests are not recorded.
    pub(crate) edgex: EdgeX,
}

fn service<F>(handle: impl Fn(Request<Bytes>) -> F + Clone + Send + Sync + 'static) -> Client
where
    F: Future<Output = Result<Response<Bytes>, BoxError>> + Send + 'static,
{
    Client::from_service(tower::service_fn(move |request: Request<Full<Bytes>>| {
        let handle = handle.clone();
        async move {
            let (parts, body) = request.into_parts();
            let request = Request::from_parts(parts, body.collect().await?.to_bytes());
            Ok::<_, BoxError>(handle(request).await?.map(Full::new))
        }
    }))
}

impl Site {
    pub(crate) fn simulated(thermostats: usize) -> Self {
        let simulator = Simulator::with_thermostats(thermostats);
        Self::of([Simulator::metadata, Simulator::command].map(|handler| {
            let simulator = simulator.clone();
            service(move |request| std::future::ready(Ok(handler(&simulator, &request))))
        }))
    }

    fn of(services: [Client; 2]) -> Self {
        let [metadata, command] = services.clone();
        Self {
            services,
            interceptor: Arc::default(),
            edgex: EdgeX::new(metadata, command, TIMEOUT, None).unwrap(),
        }
    }

    /// The clients of core-metadata and core-command for a dock.
    pub(crate) fn intercepted_clients(&self) -> [Client; 2] {
        [(0, "metadata"), (1, "command")].map(|(index, name)| {
            let (inner, interceptor) = (self.services[index].clone(), self.interceptor.clone());
            service(move |request| {
                let line = format!(
                    "{name} {} {}",
                    request.method(),
                    request.uri().to_string().replace("/api/v3/", "")
                );
                let mut interceptor = interceptor.lock().unwrap();
                let fault = interceptor.rule.as_ref().and_then(|rule| rule(&line));
                let authorization = request
                    .headers()
                    .get("authorization")
                    .map(|it| it.to_str().unwrap().to_owned());
                interceptor.calls.push(RecordedRequest {
                    line,
                    body: serde_json::from_slice(request.body()).unwrap_or_default(),
                    authorization,
                });
                let inner = inner.clone();
                async move {
                    match fault {
                        None => Ok(inner.request(request.map(Vec::from)).await?),
                        Some(Fault::RefuseConnection) => Err("connection refused".into()),
                        Some(Fault::Hang) => std::future::pending().await,
                        Some(Fault::Respond(code, body)) => Ok(kube_http::plain::respond(
                            StatusCode::from_u16(code)?,
                            "application/json",
                            body,
                        )),
                    }
                }
            })
        })
    }

    pub(crate) fn inject_faults(&self, rule: impl Fn(&str) -> Option<Fault> + Send + Sync + 'static) {
        self.interceptor.lock().unwrap().rule = Some(Box::new(rule));
    }

    pub(crate) fn clear_faults(&self) {
        self.inject_faults(|_| None);
    }

    /// The dock's requests since the last call.
    pub(crate) fn take_requests(&self) -> Vec<RecordedRequest> {
        std::mem::take(&mut self.interceptor.lock().unwrap().calls)
    }

    /// Returns the write requests since the last call, each as its request line and body.
    pub(crate) fn take_writes(&self) -> Vec<String> {
        let writes = self
            .take_requests()
            .into_iter()
            .filter(|it| !it.line.contains(" GET "));
        writes.map(|it| format!("{} {}", it.line, it.body)).collect()
    }

    pub(crate) async fn get(&self, kind: Kind, name: &str) -> Value {
        self.edgex.get(kind, name).await.unwrap().unwrap_or_default()
    }

    pub(crate) async fn list(&self, kind: Kind) -> Vec<Value> {
        let page = self.services[0]
            .get_path(&format!("/api/v3/{}/all?limit=-1", kind.path_segment()))
            .await
            .unwrap();
        list(&page[format!("{}s", kind.json_field())]).to_vec()
    }

    /// Creates a device of [`profile_spec`], and that profile unless it exists.
    pub(crate) async fn add_device(&self, name: &str) {
        for (kind, name, spec) in [
            (Kind::Profile, "T-Profile", profile_spec()),
            (Kind::Device, name, device_spec()),
        ] {
            if self.get(kind, name).await.is_null() {
                let object = iot_plan::convert::to_edgex(kind, name, &spec, &Value::Null).unwrap();
                self.edgex.create(kind, &object).await.unwrap();
            }
        }
    }
}

pub(crate) fn resource(name: &str, value_type: &str, access: &str) -> Value {
    json!({"name": name, "description": "", "isHidden": false, "properties": {"valueType": value_type, "readWrite": access, "defaultValue": "0"}})
}

pub(crate) fn profile_spec() -> Value {
    let operation = |name| json!({"deviceResource": name, "defaultValue": "0"});
    json!({
        "deviceResources": [
            resource("Float32", "Float32", "RW"), resource("Float64", "Float64", "RW"), resource("Int16", "Int16", "RW"),
            resource("Gauge", "Int16", "R"), resource("Trigger", "Bool", "W"),
        ],
        "deviceCommands": [{"name": "Pair", "isHidden": false, "readWrite": "RW", "resourceOperations": [operation("Int16"), operation("Float32")]}],
    })
}

pub(crate) fn device_spec() -> Value {
    json!({
        "serviceName": "device-virtual", "profileName": "T-Profile", "notify": false, "operatingState": "UP",
        "protocols": {"other": {"Address": "test"}},
    })
}

/// A spec patch with one desired value.
pub(crate) fn desired_value_patch(property: &str, value: &str) -> Value {
    json!({"managed": true, "deviceProperties": {property: {"name": property, "desiredValue": value}}})
}

pub(crate) fn condition<'a>(object: &'a Value, suffix: &str) -> &'a Value {
    let name = format!("{}{suffix}", object["kind"].as_str().unwrap_or_default());
    list(&object["status"]["conditions"])
        .iter()
        .find(|it| it["type"] == name)
        .unwrap_or(&Value::Null)
}

pub(crate) struct Fixture {
    pub(crate) control_plane: TestPlane,
    pub(crate) site: Site,
    /// The timeout for waits.
    wait_timeout: Duration,
}

/// A running dock, which stops when this is dropped.
pub(crate) struct RunningDock {
    dock: Dock,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for RunningDock {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl RunningDock {
    pub(crate) fn is_ready(&self) -> bool {
        self.dock
            .probe(&Request::get("/readyz").body(Bytes::new()).unwrap())
            .status()
            == StatusCode::OK
    }
}

pub(crate) fn config(pool: &str) -> Config {
    Config {
        pool: pool.to_owned(),
        namespace: "default".to_owned(),
        period: POLL_PERIOD,
        properties: Scope::Listed,
        devices_per_second: NonZeroU32::new(50).unwrap(),
        bus: None,
    }
}

/// Runs a test against the EdgeX that the environment names; without one, against the simulator in virtual time.
pub(crate) fn with_any_edgex(test: impl AsyncFnOnce(Fixture)) {
    static REAL_EDGEX_LOCK: Mutex<()> = Mutex::new(());
    let addresses = ["TOMBOLO_EDGEX_METADATA", "TOMBOLO_EDGEX_COMMAND"].map(|name| std::env::var(name).ok());
    let is_real = addresses.iter().any(Option::is_some);
    let _exclusive = is_real.then(|| {
        REAL_EDGEX_LOCK
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(!is_real)
        .build();
    runtime.unwrap().block_on(async {
        if !is_real {
            return test(Fixture::start(Site::simulated(5)).await).await;
        }
        let site = Site::of(addresses.map(|address| {
            let server = format!("http://{}", address.expect("both addresses of EdgeX are needed"));
            Client::from_token(&Connection {
                server,
                trust: Trust::System,
                token: String::new(),
            })
            .unwrap()
        }));
        for kind in Kind::ALL.into_iter().rev() {
            for leftover in site.list(kind).await {
                if let Some(name) = leftover["name"].as_str().filter(|name| name.starts_with(PREFIX)) {
                    site.edgex.delete(kind, name).await.unwrap();
                }
            }
        }
        test(Fixture::start(site).await).await;
    });
}

impl Fixture {
    pub(crate) async fn start(site: Site) -> Self {
        let control_plane = TestPlane::start(&testplane::paused_env()).await;
        control_plane.create_namespaces(&["default"]).await;
        for crd in edge_api::crds()
            .iter()
            .filter(|it| it["spec"]["group"] == edge_api::device::GROUP)
        {
            control_plane.create(&CRDS, None, crd).await;
        }
        Self {
            control_plane,
            site,
            wait_timeout: Duration::from_secs(60),
        }
    }

    /// Starts the dock of the pool `hz`.
    pub(crate) fn start_dock(&self) -> RunningDock {
        self.start_dock_with(config("hz"), &self.site)
    }

    pub(crate) fn start_dock_with(&self, config: Config, site: &Site) -> RunningDock {
        let [metadata, command] = site.intercepted_clients();
        self.start_dock_with_clients(
            config,
            EdgeX::new(metadata, command, TIMEOUT, None).unwrap(),
            self.control_plane.client.clone(),
        )
    }

    pub(crate) fn start_dock_with_clients(
        &self,
        config: Config,
        edgex: EdgeX,
        client: Client,
    ) -> RunningDock {
        let dock = Dock::new(
            config,
            edgex,
            Manager::new(client, testplane::paused_env(), "tombolo-iot"),
        );
        RunningDock {
            task: tokio::spawn(dock.clone().run(CancellationToken::new())),
            dock,
        }
    }

    /// Creates an object of the pool `hz`, named as in EdgeX but in lower case.
    pub(crate) async fn create(&self, kind: Kind, edgex_name: &str, mut spec: Value, extra_spec: Value) {
        spec["nodePool"] = json!("hz");
        machinery::patch::merge_patch(&mut spec, &extra_spec);
        let object = json!({"metadata": {"name": edgex_name.to_lowercase(), "labels": {NAME_LABEL: edgex_name}}, "spec": spec});
        self.control_plane
            .create(&kind.resource(), NAMESPACE, &object)
            .await;
    }

    pub(crate) async fn patch_spec(&self, kind: Kind, name: &str, spec: Value) {
        self.control_plane
            .patch(&kind.resource(), NAMESPACE, name, &json!({"spec": spec}))
            .await;
    }

    /// Returns an object, or null if it does not exist.
    pub(crate) async fn get(&self, kind: Kind, name: &str) -> Value {
        self.control_plane
            .client
            .get_opt(&kind.resource(), NAMESPACE, name)
            .await
            .unwrap()
            .unwrap_or_default()
    }

    pub(crate) async fn list(&self, kind: Kind) -> Vec<Value> {
        self.control_plane.list(&kind.resource(), NAMESPACE).await
    }

    /// Polls `read` until its result satisfies `predicate`.
    pub(crate) async fn wait_until<T: std::fmt::Debug>(
        &self,
        read: impl AsyncFn() -> T,
        predicate: impl Fn(&T) -> bool,
    ) -> T {
        let deadline = Instant::now() + self.wait_timeout;
        loop {
            let value = read().await;
            if predicate(&value) {
                return value;
            }
            assert!(Instant::now() < deadline, "timed out; last value: {value:#?}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    pub(crate) async fn wait_for_object(
        &self,
        kind: Kind,
        name: &str,
        predicate: impl Fn(&Value) -> bool,
    ) -> Value {
        self.wait_until(async || self.get(kind, name).await, predicate)
            .await
    }

    pub(crate) async fn delete(&self, kind: Kind, name: &str) {
        self.control_plane.delete(&kind.resource(), NAMESPACE, name).await;
    }

    /// Waits until a condition has `reason` for the current generation. The condition type is the kind plus `suffix`.
    pub(crate) async fn wait_for_reason(&self, kind: Kind, name: &str, suffix: &str, reason: &str) -> Value {
        self.wait_for_object(kind, name, |object| {
            let condition = condition(object, suffix);
            condition["reason"] == reason
                && condition["observedGeneration"] == object["metadata"]["generation"]
        })
        .await
    }

    pub(crate) async fn wait_for_sync(&self, kind: Kind, name: &str) -> Value {
        self.wait_for_reason(kind, name, "Synced", "Synced").await
    }

    /// Waits until the imported objects match those in EdgeX exactly.
    pub(crate) async fn wait_for_import(&self) {
        for kind in Kind::ALL {
            let count = self.site.list(kind).await.len();
            let is_synced = |it: &Value| condition(it, "Synced")["status"] == "True";
            self.wait_until(
                async || self.list(kind).await,
                |all| all.len() == count && all.iter().all(is_synced),
            )
            .await;
        }
    }

    /// Asserts that neither side is written to for several poll periods.
    pub(crate) async fn assert_idle(&self) {
        let revision = async || {
            let (resource, options) = (Kind::Service.resource(), ListOptions::default());
            self.control_plane
                .client
                .list(&resource, NAMESPACE, &options)
                .await
                .unwrap()
                .resource_version
        };
        self.site.take_requests();
        let before = revision().await;
        sleep(POLL_PERIOD * 4).await;
        assert_eq!(self.site.take_writes(), Vec::<String>::new());
        assert_eq!(revision().await, before);
    }
}
