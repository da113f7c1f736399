//! Tests the results and errors of `find` queries on realistic objects.

use catalog::Catalog;
use machinery::{Gvk, builtin};
use query::{Context, Query, ResourceFilter};
use serde_json::{Value, json};

use crate::harness::{batch, gvr, list_all, names, put};

const KINDS: [(&str, &str, &str); 5] = [
    ("v1", "Pod", "pods"),
    ("v1", "Node", "nodes"),
    ("apps/v1", "Deployment", "deployments"),
    ("v1", "PersistentVolumeClaim", "claims"),
    ("example.io/v1", "Widget", "widgets"),
];

/// Namespaced objects are in `shop`. `edge` is in cluster `b`, the others in `a`.
const OBJECTS: &str = r#"
- kind: Node
  metadata: {name: bad}
  status:
    conditions: [{type: MemoryPressure, status: "False"}, {type: Ready, status: "False"}]
    nodeInfo: {kubeletVersion: v1.9.11}
    capacity: {memory: 8Gi}
- kind: Node
  metadata: {name: good}
  spec: {unschedulable: true}
  status:
    conditions: [{type: MemoryPressure, status: "False"}, {type: Ready, status: "True"}]
    nodeInfo: {kubeletVersion: v1.28.3+k3s1}
    capacity: {memory: 16308204Ki}
- kind: Pod
  metadata: {name: crashy, labels: {app: crashy}}
  spec:
    securityContext: {runAsUser: 0}
    containers:
    - {name: web, image: "docker.io/library/nginx:1.25.3", env: [{name: DEBUG, value: "true"}], resources: {limits: {cpu: "2", memory: 1Gi}}}
    - {name: log, image: "registry.corp/log:2"}
  status:
    phase: Running
    startTime: "2026-03-01T10:00:00Z"
    containerStatuses: [{name: web, state: {waiting: {reason: CrashLoopBackOff}}}]
- kind: Pod
  metadata: {name: done}
  spec: {containers: [{name: job, image: "registry.corp/job:1@sha256:aa11"}]}
  status:
    phase: Succeeded
    conditions: [{type: Ready, status: "False"}]
    containerStatuses: [{name: job, state: {terminated: {reason: Completed, exitCode: 0}}}]
- {kind: Deployment, metadata: {name: down}, spec: {replicas: 2, template: {spec: {containers: [{name: a, image: fake}]}}}, status: {replicas: 2}}
- {kind: Pod, metadata: {name: evicted}, spec: {newField: 1}, status: {phase: Failed, reason: Evicted}}
- kind: Pod
  metadata: {name: healthy, labels: {app.kubernetes.io/name: healthy}}
  spec:
    containers:
    - name: web
      image: nginx
      env: [{name: DEBUG, value: "false"}, {name: COLOR, value: "true"}]
      resources: {limits: {cpu: 500m, memory: 128Mi}}
  status:
    phase: Running
    podIP: 10.1.2.3
    startTime: "2026-03-02T10:00:00Z"
    containerStatuses: [{name: web, ready: true, state: {running: {}}, imageID: "docker.io/library/nginx@sha256:aa11"}]
- kind: Pod
  metadata: {name: init-crash}
  spec: {initContainers: [{name: init, image: evil.io/registry.corp/init}]}
  status:
    phase: Pending
    initContainerStatuses: [{name: init, state: {waiting: {reason: CrashLoopBackOff}}}]
    containerStatuses: [{name: web, state: {waiting: {reason: PodInitializing}}}]
- {kind: PersistentVolumeClaim, metadata: {name: lost}, status: {phase: Lost}}
- {kind: Pod, metadata: {name: oom}, status: {phase: Running, containerStatuses: [{name: web, state: {terminated: {reason: OOMKilled}}}]}}
- {kind: Pod, metadata: {name: stuck}, status: {phase: Pending, conditions: [{type: PodScheduled, status: "False", reason: Unschedulable}]}}
- {kind: Deployment, metadata: {name: up}, spec: {replicas: 2}, status: {readyReplicas: 2}}
- {kind: Widget, metadata: {name: widget}, spec: {replicas: 1, color: red, id: 9007199254740993}, status: {conditions: [{type: Ready, status: "False"}]}}
- {kind: Widget, metadata: {name: edge}, spec: {replicas: 1, id: 9007199254740991}}
"#;

/// `QUERY | NAMES`, or `QUERY | ! PART OF THE ERROR`.
const CASES: &str = "
kind:nodes status.conditions.type:Ready status.conditions.status:False | bad
kind:nodes status.conditions[type=Ready].status:False | bad
kind:nodes -status.conditions[type=Ready].status:False | good
kind:nodes status.conditions[type!=Ready,status=False]:* | bad good
kind:nodes status.conditions[].type:Ready status.conditions[].status:False | bad good
kind:nodes status.conditions.type:Ready status.conditions.type:MemoryPressure | bad good
status.conditions.type:Ready status.conditions.type:Other status.conditions.status:True | ! same list element
status.conditions.type:Ready -status.conditions.status:True | ! -status.conditions[type=Ready].status:True
status.conditions.type:Ready status.conditions.status:!True kind:nodes | bad
status.conditions[type=Ready]:False | ! name a field of the element
status.conditions[type=Ready,Other].status:False | ! FIELD=VALUE
kind:pods spec.containers.env.name:DEBUG spec.containers.env.value:true | crashy
spec.containers[name=web].env[name=DEBUG].value:false | healthy
spec.containers[name=web].env.name:DEBUG spec.containers[name=web].env.value:true | crashy
spec.containers[name=web].image:*nginx* spec.containers[name=log].image:*log* | crashy
spec.containers[image=registry.corp/log:2].name:log | crashy
spec.containers[resources.limits.cpu>1].name:web | crashy
kind:pods crashy OR healthy | crashy healthy
(kind:nodes is:unhealthy) OR (kind:pods status:Evicted) | bad evicted
kind:pods image:nginx AND label:app=crashy | crashy
image:nginx -(crashy OR done) | healthy
image:nginx NOT crashy | healthy
image:nginx crashy OR healthy | ! ambiguous
kind:pods crashy OR kind:nodes | ! ambiguous
crashy or healthy | ! the operators are OR
crashy OR | ! a term is missing
(crashy OR healthy | ! not closed
crashy OR healthy) | ! not matched
((((((((((a)))))))))) | ! nested
kind:pods ns:shop ns:default | ! one namespace
kind:pods (ns:shop,default name:oom) ns:shop | oom
label:app=a label:app=b | ! one value
kind:deployments status.readyReplicas:0 | down
kind:deployments status.readyReplicas:<1 | down
status.readyReplicas:!=0 kind:deployments | up
status.readyReplicas:<=1 | down
kind:deployments status.readyReplicas:* | up
spec.securityContext.runAsUser:0 | crashy
spec.securityContext.runAsUser:<1 | crashy
kind:pods spec.containers.resources.limits.cpu:<1 | healthy
spec.containers.resources.limits.cpu:0.5 | healthy
spec.containers.resources.limits.memory:1024Mi | crashy
status.capacity.memory:>10G | good
status.capacity.memory:>10GB | ! a quantity
status.nodeInfo.kubeletVersion:<1.26 | bad
status.nodeInfo.kubeletVersion:<=v1.28 | bad good
status.nodeInfo.kubeletVersion:1.28 | good
status.startTime:>2026-03-02 | healthy
status.startTime:2026-03-01 | crashy
status.startTime:2026-03-01T12:00:00+02:00 | crashy
kind:pods status.startTime:<5m | ! it is a time
kind:pods image:nginx:<1.26 | crashy
image:nginx:>1.25 |
image:<1.26 | ! image:nginx:<1.26
kind:pods image:nginx:latest | healthy
image:*:latest | down healthy init-crash
image:*test* |
image:docker.io/* | crashy down healthy
image:index.docker.io/nginx | crashy healthy
kind:pods image:sha256:aa11 | done healthy
image:nginx@sha256:aa | healthy
image:registry.corp/job@sha256:aa11 | done
image:*@sha256:* | done
image:registry.corp/* | crashy done
kind:pods image:!registry.corp/* | crashy healthy init-crash
kind:pods image:* -image:registry.corp/* | healthy init-crash
kind:pods image:* image:!=registry.corp/* | healthy init-crash
spec.containers.name:!web | crashy done
kind:pods status.phase:!Running | done evicted init-crash stuck
kind:pods CrashLoopBackOff | crashy init-crash
status:CrashLoopBackOff | crashy init-crash
status:Init:* | init-crash
status:OOMKilled,Evicted,Completed | done evicted oom
status:NotReady | bad widget
status:SchedulingDisabled status:Ready | good
status:0/* | down
is:unhealthy | bad crashy down evicted init-crash lost oom stuck widget
is:healthy -kind:pods | good up edge
nodes/good | good
pods/good |
a/b/c | ! TYPE/NAME
is:healthy -kind:pods -nodes/good | up edge
is:broken | ! is:unhealthy
status:crashloopbackoff | ! did you mean CrashLoopBackOff?
status:CrashLoop | ! did you mean CrashLoopBackOff?
status:ImagePullBackOff |
10.1.2.3 | healthy
kind:pods status.phase:CrashLoopBackOff | ! did you mean status:CrashLoopBackOff?
status.phase:running | ! did you mean Running?
kind:pods -status.phase:Running,pending | ! did you mean Pending?
kind:pods .status.phase:running |
kind:pods spec.hostNetwork:True | ! did you mean true?
status.conditions[type=ready].status:False | ! did you mean Ready?
status.conditions[type=Ready].status:false | ! did you mean False?
kind:pods metadata.labels.app.kubernetes.io/name:healthy | ! did you mean metadata.labels['app.kubernetes.io/name']?
kind:pods metadata.labels['app.kubernetes.io/name']:healthy | healthy
kind:pods app.kubernetes.io/name:healthy | ! label:app.kubernetes.io/name=VALUE
kind:pods labels.app:crashy | ! did you mean metadata.labels.app?
kind:deployments spec.containers.image:fake | ! did you mean spec.template.spec.containers.image?
kind:pods spec.securityContext.privileged:true | ! did you mean spec.containers.securityContext.privileged?
kind:pods .spec.securityContext.privileged:true |
-status.phse:Running | ! did you mean status.phase?
kind:pods spec.containers[nmae=web].image:nginx | ! did you mean spec.containers.name?
kind:pods spec.containers:web | ! not a single value
kind:pods spec.hostPID:true |
kind:pods spec.hostPID:false | ! did you mean -spec.hostPID:true?
kind:deployments spec.paused:false | ! omits it when it is false
kind:deployments spec.replicas:1..3 | ! it is a number
kind:pods spec.newField:1 | evicted
kind:widgets spec.color:blue |
kind:widgets spec.id:9007199254740993 | widget
kind:widgets spec.id:9007199254740992 |
kind:widgets spec.id:>9007199254740991 | widget
kind:widgets spec.id:<=9007199254740991 | edge
kind:widgets spec.id:>9007199254740992 | ! 2^53
label:id<-9007199254740993 | ! 2^53
status.capacity.memory:8Pi | ! 2^53
kind:widgets spec.colour:red | ! did you mean spec.color?
kind:widgets cluster:env=prod | edge
kind:widgets cluster:env!=prod | widget
kind:widgets -cluster:env=dev | widget edge
kind:widgets (cluster:env=prod OR widget) | widget edge
cluster:env=dev | ! no cluster has
-cluster:evn=prod | ! no cluster has
";

pub(crate) fn parse(text: &str) -> Result<Query, String> {
    let context = Context {
        now: jiff::Timestamp::UNIX_EPOCH,
        cluster: None,
        namespace: None,
        raw_sql: false,
        parameterized_sql: false,
        remaining_count_by_default: false,
        resolve_kind: &|word| vec![ResourceFilter::from(&gvr(word))],
        cluster_labels: &[("a".into(), json!({})), ("b".into(), json!({"env": "prod"}))],
    };
    Query::parse(&[("q".into(), text.into())], &context).map_err(|error| error.message)
}

/// Checks the fields as the search API does, then lists in pages of two.
async fn run_query(catalog: &dyn Catalog, text: &str, objects: &[Value]) -> Result<String, String> {
    let query = parse(text)?;
    let kinds = KINDS
        .iter()
        .filter(|(.., resource)| query.includes_resource(&gvr(resource)));
    let schemas: Vec<_> = kinds
        .clone()
        .map(|&(api_version, kind, _)| builtin::schema(&Gvk::new(api_version, kind)))
        .collect();
    for suspect in query.suspect_terms(&schemas) {
        let evidence_query = Query {
            resources: kinds
                .clone()
                .map(|(.., resource)| (&gvr(resource)).into())
                .collect(),
            filters: vec![suspect.evidence_filter.clone()],
            ..Query::default()
        };
        if list_all(catalog, evidence_query).await.is_empty() {
            let samples = objects
                .iter()
                .filter(|it| kinds.clone().any(|(_, kind, _)| it["kind"] == *kind));
            return Err(suspect
                .to_error(&schemas, &samples.cloned().collect::<Vec<_>>())
                .message);
        }
    }
    Ok(names(
        &list_all(
            catalog,
            Query {
                limit: Some(2),
                ..query
            },
        )
        .await,
    ))
}

async fn populate(catalog: &dyn Catalog) -> Vec<Value> {
    let mut objects: Vec<Value> = serde_json::from_value(codec::yaml::parse_one(OBJECTS).unwrap()).unwrap();
    for object in &mut objects {
        let (version, kind, resource) = KINDS
            .into_iter()
            .find(|(_, kind, _)| object["kind"] == *kind)
            .unwrap();
        object["apiVersion"] = version.into();
        if kind != "Node" {
            object["metadata"]["namespace"] = "shop".into();
        }
        let cluster = if object["metadata"]["name"] == "edge" {
            "b"
        } else {
            "a"
        };
        catalog
            .write(batch(cluster, resource, [put(object)]))
            .await
            .unwrap();
    }
    objects
}

pub(crate) async fn returns_matches_or_an_error(catalog: &dyn Catalog) {
    let objects = populate(catalog).await;
    let mut failures = Vec::new();
    for (text, expected) in CASES.trim().lines().map(|line| line.split_once(" |").unwrap()) {
        let result = run_query(catalog, text, &objects).await;
        let is_expected = match (expected.strip_prefix(" ! "), &result) {
            (Some(part), Err(error)) => error.contains(part),
            (None, Ok(names)) => names == expected.trim(),
            _ => false,
        };
        failures.extend((!is_expected).then(|| format!("{text}: {result:?}, expected{expected}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let statuses: Vec<String> = objects
        .iter()
        .map(|it| query::status(it).unwrap_or("-".into()))
        .collect();
    assert_eq!(
        statuses.join(" | "),
        "NotReady | Ready,SchedulingDisabled | CrashLoopBackOff | Completed | 0/2 ready | Evicted | Running | \
         Init:CrashLoopBackOff | Lost | OOMKilled | Pending | 2/2 ready | NotReady | -",
        "statuses are stored, so changing them needs a migration: see catalog::SCHEMA_VERSION"
    );
}

pub(crate) async fn pages_and_counts_by_health(catalog: &dyn Catalog) {
    let pod = |n: usize| {
        let phase = if n.is_multiple_of(100) {
            "Failed"
        } else {
            "Running"
        };
        put(
            &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("p{n:03}")}, "status": {"phase": phase}}),
        )
    };
    catalog
        .write(batch("a", "pods", (0..600).map(pod)))
        .await
        .unwrap();
    for (parameters, expected, remaining) in [
        ("limit=3", "p000 p100 p200", 3),
        ("limit=2&continue=1&orderby=name desc", "p400 p300", 3),
        ("limit=9&continue=4", "p400 p500", 0),
    ] {
        let query = crate::harness::query(&format!("q=is:unhealthy&withRemainingCount=true&{parameters}"));
        let page = catalog.list(&query).await.unwrap();
        assert_eq!(
            (&*names(&page.rows), page.remaining, page.continue_token.is_some()),
            (expected, Some(remaining), remaining > 0),
            "{parameters}"
        );
    }
}
