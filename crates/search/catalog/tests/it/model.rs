//! Seeded queries against a naive evaluation that shares no code with `query`: each generated term comes with a
//! reference predicate over the parameters of a generated pod.

use catalog::Catalog;
use clock::SplitMix;
use query::Attribute;
use serde_json::{Value, json};

use crate::counts::expected_counts;
use crate::harness::{batch, gvr, list_all, names, put};
use crate::queries::parse;

/// Ascending quantities, each in two equivalent notations.
const QUANTITIES: [[&str; 2]; 5] = [
    ["9m", "0.009"],
    ["1", "1000m"],
    ["1100", "1.1k"],
    ["1M", "1e6"],
    ["1Mi", "1024Ki"],
];
const VERSIONS: [&str; 4] = ["1.2.30", "1.9.1", "1.10.0", "2.0.0"];
const TIMES: [[&str; 2]; 3] = [
    ["2025-12-31T23:00:00Z", "2026-01-01T01:00:00+02:00"],
    ["2026-01-01T00:00:00Z", "2025-12-31T19:00:00-05:00"],
    ["2026-01-01T00:00:00.5Z", "2026-01-01T00:00:00.500000Z"],
];
const REPOSITORIES: [[&str; 2]; 3] = [
    ["web", "docker.io/library/web"],
    ["corp/db", "docker.io/corp/db"],
    ["corp.io/api"; 2],
];
const STATUSES: [&str; 3] = ["Running", "Evicted", "OOMKilled"];

/// A generated container, as indexes into the tables above.
struct Container {
    repository: usize,
    version: Option<usize>,
    cpu: Option<usize>,
}

struct Pod {
    name: String,
    cluster: &'static str,
    status: usize,
    started: usize,
    containers: Vec<Container>,
}

impl Pod {
    fn random(random: &mut SplitMix, n: usize) -> Self {
        let container = |random: &mut SplitMix| Container {
            repository: random.below(3),
            version: Some(random.below(5)).filter(|it| *it < 4),
            cpu: Some(random.below(6)).filter(|it| *it < 5),
        };
        Self {
            name: format!("p{n:02}"),
            cluster: if n < 20 { "a" } else { "b" },
            status: random.below(3),
            started: random.below(3),
            containers: (0..random.below(4)).map(|_| container(random)).collect(),
        }
    }

    fn object(&self, random: &mut SplitMix) -> Value {
        let containers = self.containers.iter().map(|container| {
            let tag = container.version.map(|version| format!(":{}-alpine", VERSIONS[version]));
            json!({
                "name": format!("c{}", container.repository),
                "image": REPOSITORIES[container.repository][random.below(2)].to_owned() + &tag.unwrap_or_default(),
                "resources": {"limits": {"cpu": container.cpu.map(|cpu| QUANTITIES[cpu][random.below(2)])}},
            })
        });
        let containers: Vec<Value> = containers.collect();
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": self.name}, "spec": {"containers": containers},
            "status": {"reason": STATUSES[self.status], "startTime": TIMES[self.started][random.below(2)]},
        })
    }
}

type Values = fn(&Pod) -> Vec<String>;

/// The attributes to count pods by.
const ATTRIBUTES: [(&str, Values); 7] = [
    ("cluster", |pod| vec![pod.cluster.into()]),
    ("namespace", |_| Vec::new()),
    ("name", |pod| vec![pod.name.clone()]),
    ("status", |pod| vec![STATUSES[pod.status].into()]),
    ("image", |pod| {
        let tag = |container: &Container| {
            container
                .version
                .map_or("latest".into(), |index| format!("{}-alpine", VERSIONS[index]))
        };
        let image =
            |container: &Container| format!("{}:{}", REPOSITORIES[container.repository][1], tag(container));
        pod.containers.iter().map(image).collect()
    }),
    ("spec.containers.name", |pod| {
        pod.containers
            .iter()
            .map(|it| format!("c{}", it.repository))
            .collect()
    }),
    ("spec.containers[resources.limits.cpu>1].name", |pod| {
        let large = pod.containers.iter().filter(|it| it.cpu > Some(1));
        large.map(|it| format!("c{}", it.repository)).collect()
    }),
];

type Predicate = Box<dyn Fn(&Pod) -> bool>;

fn any_container(text: String, test: impl Fn(&Container) -> bool + 'static) -> (String, Predicate) {
    (text, Box::new(move |pod| pod.containers.iter().any(&test)))
}

fn term(random: &mut SplitMix) -> (String, Predicate) {
    type Compare = fn(&usize, &usize) -> bool;
    let operators: [(&str, Compare); 5] = [
        ("<", usize::lt),
        ("<=", usize::le),
        (">", usize::gt),
        (">=", usize::ge),
        ("", usize::eq),
    ];
    let (sign, compare) = operators[random.below(5)];
    let (n, cpu, version, spelling) = (random.below(3), random.below(5), random.below(4), random.below(2));
    let (repository, limit) = (
        REPOSITORIES[n][spelling],
        format!("resources.limits.cpu:{sign}{}", QUANTITIES[cpu][spelling]),
    );
    let has_cpu = move |it: &Container| it.cpu.is_some_and(|it| compare(&it, &cpu));
    match random.below(12) {
        0 => (
            format!("status:{}", STATUSES[n]),
            Box::new(move |pod| pod.status == n),
        ),
        1 => ("is:unhealthy".into(), Box::new(|pod| pod.status > 0)),
        2 => ("cluster:env=prod".into(), Box::new(|pod| pod.cluster == "b")),
        3 => (
            format!("status.startTime:{sign}{}", TIMES[n][spelling]),
            Box::new(move |pod| compare(&pod.started, &n)),
        ),
        4 => any_container(format!("image:{repository}"), move |it| it.repository == n),
        5 => any_container(format!("image:!{repository}"), move |it| it.repository != n),
        6 => any_container(format!("image:{repository}:latest"), move |container| {
            container.repository == n && container.version.is_none()
        }),
        7 if !sign.is_empty() => any_container(
            format!("image:{repository}:{sign}{}", VERSIONS[version]),
            move |it| it.repository == n && it.version.is_some_and(|it| compare(&it, &version)),
        ),
        8 => any_container(format!("spec.containers[].{limit}"), has_cpu),
        9 => any_container(
            format!("(spec.containers.name:c{n} spec.containers.{limit})"),
            move |it| it.repository == n && has_cpu(it),
        ),
        10 => any_container(
            format!("(spec.containers[name!=c{n}].{limit})"),
            move |container| container.repository != n && has_cpu(container),
        ),
        _ => any_container(format!("spec.containers[].name:!c{n}"), move |container| {
            container.repository != n
        }),
    }
}

fn expression(random: &mut SplitMix, depth: usize) -> (String, Predicate) {
    let (text, predicate): (String, Predicate) = if depth == 0 || random.below(4) == 0 {
        term(random)
    } else {
        let ((left, a), (right, b)) = (expression(random, depth - 1), expression(random, depth - 1));
        match ["OR", "OR", "AND", ""][random.below(4)] {
            "OR" => (
                format!("({left} OR {right})"),
                Box::new(move |pod| a(pod) || b(pod)),
            ),
            and => (
                format!("( {left} {and} {right} )"),
                Box::new(move |pod| a(pod) && b(pod)),
            ),
        }
    };
    match ["-", "NOT ", "", "", "", ""][random.below(6)] {
        "" => (text, predicate),
        not => (format!("{not}{text}"), Box::new(move |pod| !predicate(pod))),
    }
}

pub(crate) async fn agrees_with_a_naive_evaluation(catalog: &dyn Catalog) {
    let mut random = SplitMix::new(32);
    let pods: Vec<Pod> = (0..40).map(|n| Pod::random(&mut random, n)).collect();
    let objects: Vec<Value> = pods.iter().map(|pod| pod.object(&mut random)).collect();
    for (cluster, objects) in ["a", "b"].into_iter().zip(objects.chunks(20)) {
        catalog
            .write(batch(cluster, "pods", objects.iter().map(put)))
            .await
            .unwrap();
    }
    let mut selective_queries = 0;
    for round in 0..250 {
        let (text, predicate) = expression(&mut random, round % 4);
        let expected: Vec<&str> = pods
            .iter()
            .filter(|pod| predicate(pod))
            .map(|pod| &*pod.name)
            .collect();
        let mut query = parse(&text).unwrap();
        let watched = pods.iter().zip(&objects).filter(|(pod, object)| {
            query.includes_cluster(pod.cluster) && query.matches(pod.cluster, &gvr("pods"), object)
        });
        assert_eq!(
            watched.map(|(pod, _)| &*pod.name).collect::<Vec<_>>(),
            expected,
            "{text}"
        );
        let attributes: Vec<_> = (0..=random.below(2))
            .map(|_| ATTRIBUTES[random.below(7)])
            .collect();
        query.count_by = attributes
            .iter()
            .map(|(name, _)| Attribute::parse(name).unwrap())
            .collect();
        let counted = pods.iter().filter(|pod| predicate(pod));
        assert_eq!(
            catalog.count(&query).await.unwrap(),
            expected_counts(
                counted.map(|pod| attributes.iter().map(|(_, values_of)| values_of(pod)).collect())
            ),
            "{text} by {:?}",
            query.count_by
        );
        query.limit = Some(25);
        assert_eq!(
            names(&list_all(catalog, query).await),
            expected.join(" "),
            "{text}"
        );
        selective_queries += usize::from((1..pods.len()).contains(&expected.len()));
    }
    assert!(
        selective_queries > 180,
        "only {selective_queries} queries select a proper subset"
    );
}
