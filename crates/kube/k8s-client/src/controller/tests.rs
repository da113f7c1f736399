use std::sync::Mutex;

use clock::Env;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::*;
use crate::CacheOptions;
use crate::fake::{FakeServer, FakeWatch, json_response, object, status_response};

const PODS: ApiResource = ApiResource::namespaced("", "v1", "pods", "Pod");
const DAEMON_SETS: ApiResource = ApiResource::namespaced("apps", "v1", "daemonsets", "DaemonSet");

fn context(fake: &FakeServer) -> Context {
    let manager = Manager::new(fake.client(), Env::system(), "tester");
    Context::start(manager, CancellationToken::new())
}

fn queue_list_and_watch(fake: &FakeServer, items: &[Value]) -> FakeWatch {
    fake.queue_response(json_response(
        &json!({"metadata": {"resourceVersion": "5"}, "items": items}),
    ));
    fake.queue_watch()
}

/// Returns an informer that has synced and is watching.
async fn synced_pod_informer(fake: &FakeServer, context: &Context, items: &[Value]) -> (Cache, FakeWatch) {
    let stream = queue_list_and_watch(fake, items);
    let informer = context.informer(PODS, CacheOptions::default());
    informer.ready().await;
    (informer, stream)
}

/// Runs a controller that plans nothing, and reports the keys that it reconciles.
fn spawn(controller: Controller<'static>) -> mpsc::UnboundedReceiver<String> {
    let (sender, keys) = mpsc::unbounded_channel();
    tokio::spawn(controller.run(move |key| {
        sender.send(key.to_string()).unwrap();
        async { Ok(Plan::default()) }
    }));
    keys
}

fn scrape(context: &Context) -> String {
    context.manager.metrics.render()
}

#[tokio::test(start_paused = true)]
async fn equal_informers_share_one_watch_until_the_last_is_dropped() {
    let fake = FakeServer::default();
    let context = context(&fake);
    let (first, stream) = synced_pod_informer(&fake, &context, &[object("a", "x", "3")]).await;
    let second = context.informer(PODS, CacheOptions::default());
    drop(first);
    assert_eq!(second.list().len(), 1);
    let projected = CacheOptions {
        project: |_| Value::Null,
        ..CacheOptions::default()
    };
    for other in [CacheOptions::labels("k"), CacheOptions::namespace("a"), projected] {
        assert!(!context.informer(PODS, other).is_ready());
    }
    drop(second);
    stream.closed().await;
    assert!(!context.informer(PODS, CacheOptions::default()).is_ready());
}

#[tokio::test(start_paused = true)]
async fn executes_in_order_and_stops_at_the_first_conflict() {
    let fake = FakeServer::default();
    let context = context(&fake);
    let mut pod = object("a", "x", "3");
    pod["metadata"]["uid"] = json!("u");
    let (informer, _stream) = synced_pod_informer(&fake, &context, &[pod.clone()]).await;
    for (name, version) in [("x", "6"), ("x", "7"), ("y", "8"), ("y", "9")] {
        fake.queue_response(json_response(&object("a", name, version)));
    }
    fake.queue_response(status_response(404, "NotFound"));
    fake.queue_response(status_response(409, "Conflict"));
    let other = object("a", "y", "");
    let plan = Plan::from_iter([
        Action::add_finalizer(&PODS, &pod, "f").unwrap(),
        Action::patch_status(&PODS, &pod, json!({"phase": "Running"})),
        Action::Create {
            resource: PODS,
            object: other.clone(),
        },
        Action::Apply {
            resource: PODS,
            object: other.clone(),
        },
        Action::delete(&PODS, &other),
        Action::patch(&PODS, &pod, json!({})),
        Action::delete(&PODS, &pod),
    ]);
    assert!(context.execute(plan).await.unwrap_err().is_conflict());
    assert_eq!(
        fake.requests()[2..],
        [
            "PATCH /api/v1/namespaces/a/pods/x",
            "PATCH /api/v1/namespaces/a/pods/x/status",
            "POST /api/v1/namespaces/a/pods",
            "PATCH /api/v1/namespaces/a/pods/y?fieldManager=tester&force=true",
            "DELETE /api/v1/namespaces/a/pods/y",
            "PATCH /api/v1/namespaces/a/pods/x",
        ]
    );
    assert_eq!(
        fake.request_body(2)["metadata"],
        json!({"finalizers": ["f"], "resourceVersion": "3", "uid": "u"})
    );
    assert_eq!(
        fake.request_body(3)["metadata"],
        json!({"resourceVersion": "6", "uid": "u"})
    );
    assert_eq!(
        meta::resource_version(&informer.get(Some("a"), "x").unwrap()),
        "7"
    );
}

#[tokio::test(start_paused = true)]
async fn retries_with_backoff_requeues_and_records_metrics() {
    let fake = FakeServer::default();
    let context = context(&fake);
    let pod = object("a", "x", "3");
    let (informer, _stream) = synced_pod_informer(&fake, &context, std::slice::from_ref(&pod)).await;
    fake.queue_response(status_response(409, "Conflict"));
    fake.queue_response(status_response(500, "InternalError"));
    fake.queue_response(json_response(&pod));
    let (start, times, errors) = (Instant::now(), Mutex::new(Vec::new()), Mutex::new(Vec::new()));
    let (context, pod, times) = (&context, &pod, &times);
    Controller::new("test", context)
        .reconciles(&informer)
        .on_error(|_, error| errors.lock().unwrap().push(is_stale(error)))
        .run(|_| async move {
            times.lock().unwrap().push(start.elapsed().as_millis());
            if times.lock().unwrap().len() < 4 {
                let actions = vec![Action::delete(&PODS, pod)];
                let next = Next::RequeueAfter(Duration::from_secs(1));
                return Ok(Plan { actions, next });
            }
            context.stop().cancel();
            tokio::time::advance(Duration::from_secs(2)).await;
            assert!(
                scrape(context).contains("workqueue_longest_running_processor_seconds{name=\"test\"} 2.0\n")
            );
            Ok(Plan::default())
        })
        .await;
    assert_eq!(*times.lock().unwrap(), [0, 50, 150, 1150]);
    assert_eq!(*errors.lock().unwrap(), [true, false]);
    let text = scrape(context);
    for (name, value) in [
        ("depth", "0"),
        ("adds_total", "4"),
        ("retries_total", "3"),
        ("queue_duration_seconds_count", "4"),
        ("work_duration_seconds_sum", "2.0"),
        ("unfinished_work_seconds", "0.0"),
    ] {
        let line = format!("workqueue_{name}{{name=\"test\"}} {value}\n");
        assert!(text.contains(&line), "{line} in {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn owner_change_enqueues_both_owners_and_updates_the_index() {
    let owned = |api_version: &str, owner: &str, version: &str| {
        let mut pod = object("a", "x", version);
        pod["metadata"]["ownerReferences"] =
            json!([{"apiVersion": api_version, "kind": "DaemonSet", "name": owner, "controller": true}]);
        pod
    };
    assert_eq!(
        controller_key(&owned("other.io/v1", "one", "3"), &DAEMON_SETS),
        None
    );
    let fake = FakeServer::default();
    let context = context(&fake);
    let (informer, stream) = synced_pod_informer(&fake, &context, &[owned("apps/v1", "one", "3")]).await;
    let index = Index::new(&informer, |pod| Vec::from_iter(controller_key(pod, &DAEMON_SETS)));
    let counts = || ["one", "two"].map(|name| index.find(&ObjectKey::new("a", name)).len());
    let mut keys = spawn(Controller::new("test", &context).owns(&informer, &DAEMON_SETS));
    assert_eq!(keys.recv().await.unwrap(), "a/one");
    assert_eq!(counts(), [1, 0]);
    stream.event("MODIFIED", &owned("apps/v1beta2", "two", "6"));
    assert_eq!(keys.recv().await.unwrap(), "a/one");
    assert_eq!(keys.recv().await.unwrap(), "a/two");
    assert_eq!(counts(), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_is_added_at_run_time_waits_for_its_crd_and_ends_when_dropped() {
    let fake = FakeServer::default();
    let context = context(&fake);
    let controller = Controller::new("test", &context);
    let handle = controller.handle();
    let mut keys = spawn(controller);
    fake.queue_response(status_response(404, "NotFound"));
    let stream = queue_list_and_watch(&fake, &[]);
    let informer = context.informer(PODS, CacheOptions::default());
    let watch = handle.watch(ObjectKey::new("", "policy"), informer, |object| {
        vec![ObjectKey::from_object(object)]
    });
    assert_eq!(keys.recv().await.unwrap(), "policy");
    assert!(watch.informer().is_ready());
    stream.event("ADDED", &object("a", "x", "6"));
    assert_eq!(keys.recv().await.unwrap(), "a/x");
    drop(watch);
    stream.closed().await;
}

#[tokio::test(start_paused = true)]
async fn polls_handlers_tasks_and_workers_in_priority_order() {
    for (workers_first, expected) in [
        (false, "a high b high task key"),
        (true, "a high b high key task"),
    ] {
        let (queue, stop, log) = (Queue::default(), CancellationToken::new(), Mutex::new(Vec::new()));
        let (sender, mut high_priority) = mpsc::unbounded_channel();
        let record = |event: &'static str| log.lock().unwrap().push(event);
        queue.add("key");
        let mut controller = Controller::for_queue(&queue, 1)
            .on_event(
                stream::poll_fn(|context| high_priority.poll_recv(context)),
                record,
            )
            .on_event(stream::iter(["a", "b"]), |event| {
                record(event);
                sender.send("high").unwrap();
            })
            .with_background_task(async { record("task") });
        if workers_first {
            controller = controller.workers_first();
        }
        let reconcile = |key| {
            record(key);
            stop.cancel();
            async { Outcome::Done }
        };
        controller.serve(&stop, reconcile).await;
        assert_eq!(log.lock().unwrap().join(" "), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_replay_yields_its_task_and_precedes_the_workers() {
    let fake = FakeServer::default();
    let context = context(&fake);
    let items = Vec::from_iter((0..4 * REPLAY_BATCH).map(|it| object("a", &it.to_string(), "3")));
    let (informer, _stream) = synced_pod_informer(&fake, &context, &items).await;
    let index = Index::new(&informer, |it| vec![meta::namespace(it).to_owned()]);
    let mut fill = std::pin::pin!(index.fill());
    assert!(futures::poll!(&mut fill).is_pending());
    fill.await;
    assert_eq!(index.find(&"a".to_owned()).len(), items.len());

    let (queue, stop, handled) = (Queue::default(), CancellationToken::new(), Mutex::new(0));
    queue.add(());
    let controller = Controller::for_queue(&queue, 1)
        .on_change(&informer, |_| *handled.lock().unwrap() += 1)
        .on_later_change(&informer, |_| panic!("nothing has changed"));
    let mut serve = std::pin::pin!(controller.serve(&stop, async |()| {
        assert_eq!(*handled.lock().unwrap(), items.len());
        stop.cancel();
        Outcome::Done
    }));
    assert!(futures::poll!(&mut serve).is_pending());
    assert_eq!(*handled.lock().unwrap(), REPLAY_BATCH);
    serve.await;
}
