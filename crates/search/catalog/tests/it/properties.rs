//! Seeded random objects and queries.

use std::cell::RefCell;
use std::collections::BTreeMap;

use catalog::Catalog;
use clock::SplitMix;
use query::{Attribute, Grant, Query, ResourceFilter};
use serde_json::{Value, json};

use crate::counts::expected_counts;
use crate::harness::{batch, gvr, key_of, list_all, object, put, query};

const CLUSTERS: [&str; 3] = ["a", "ab", "B"];
const RESOURCES: [&str; 3] = ["deployments", "pods", "services"];
const NAMESPACES: [&str; 3] = ["", "a", "b"];
const ATTRIBUTES: [&str; 9] = [
    "cluster",
    "ns",
    "name",
    "status",
    "label:a",
    "status.a",
    "status.a[].b",
    "status[0].b.a",
    "status.a[a!=1].b",
];
const WORDS: [&str; 14] = [
    "a",
    "ab",
    "B",
    "a_b",
    "a%",
    "é",
    "1",
    "1.5",
    "-2",
    "true",
    "a\\\"b",
    "x\u{fffd}",
    "0.00000015",
    "b",
];

fn pick<T: Clone>(random: &mut SplitMix, choices: &[T]) -> T {
    choices[random.below(choices.len())].clone()
}

fn value(random: &mut SplitMix, depth: usize) -> Value {
    match random.below(if depth == 0 { 2 } else { 6 }) {
        0 => pick(random, &WORDS).into(),
        1 => pick(
            random,
            &[
                json!(null),
                json!(true),
                json!(1),
                json!(1.5),
                json!(-2),
                json!(1.5e-7),
                json!(1e21),
                json!("x\0"),
                json!(""),
                json!("1500m"),
                json!("1E"),
                json!("v1.2-x"),
                json!("2022-02-31T00:00:00.123456789+14:59"),
            ],
        ),
        2 => (0..random.below(3)).map(|_| value(random, depth - 1)).collect(),
        _ => json!({"a": value(random, depth - 1), "b": value(random, depth - 1)}),
    }
}

fn random_object(random: &mut SplitMix) -> Value {
    let mut rest = json!({"status": value(random, 3)});
    for _ in 0..random.below(3) {
        rest["metadata"]["labels"][pick(random, &["a", "b"])] = pick(random, &["a", "ab", "1", ""]).into();
    }
    if random.coin() {
        let phases = [
            "a", "ab,B", "Init:a,b", "Init:", ",", "x\0", "a%", "a\nb", "Failed",
        ];
        rest = json!({"metadata": rest["metadata"], "status": {"a": rest["status"], "phase": pick(random, &phases)}});
    }
    let images = ["a", "a:1", "r/ab@s", "b:1", "a\nb", "a%"];
    rest["spec"]["containers"] = (0..random.below(3))
        .map(|_| json!({"image": pick(random, &images)}))
        .collect();
    rest["metadata"]["creationTimestamp"] = pick(
        random,
        &[
            "2022-03-14T12:00:00Z",
            "2022-03-01T00:00:00Z",
            "2022-03-15T00:00:00Z",
            "no",
        ],
    )
    .into();
    object(pick(random, &NAMESPACES), pick(random, &WORDS), rest)
}

fn term(random: &mut SplitMix) -> String {
    let pattern = |random: &mut SplitMix| {
        let word = pick(random, &WORDS).replace('\\', "\\\\").replace('"', "\\\"");
        format!(
            "{}{word}{}",
            pick(random, &["", "", "", "*"]),
            pick(random, &["", "", "", "*"])
        )
    };
    let patterns = (0..=random.below(3))
        .map(|_| pattern(random))
        .collect::<Vec<_>>()
        .join(",");
    let steps: String = (0..random.below(3))
        .map(|_| pick(random, &[".a", ".b", "[]", "[0]", "[1]"]))
        .collect();
    let term = match random.below(15) {
        0 => format!("{}:{patterns}", pick(random, &["cluster", "ns", "name"])),
        1 => format!(
            "{}:{}",
            pick(random, &["cluster", "ns"]),
            pick(random, &["a", "a,b", "a,B"])
        ),
        2 => format!("image:{patterns}"),
        3 => format!(
            "image:{}",
            pick(
                random,
                &["!a", "*:latest", "docker.io/a", "docker.io/r/*", "*:>=1"]
            )
        ),
        4 | 5 => format!(
            "label:{}{}",
            pick(random, &["a", "b"]),
            pick(random, &["", "=a", "=", "=a,ab,1", "=a*", ">0", "!=1"])
        ),
        6 => format!("age:{}1d", pick(random, &["<", ">"])),
        7 | 8 => format!(
            "status{steps}.a:{}",
            pick(
                random,
                &[
                    "*",
                    ">1",
                    "<1",
                    ">-3",
                    "<=1.5",
                    "<1Ki",
                    ">=v1",
                    ">2022-03-01",
                    "!a*"
                ]
            )
        ),
        9 => format!(
            "status{steps}[a{}].b:*",
            pick(random, &["=a*", "!=1", ">0", "=*"])
        ),
        10 | 11 => format!("status:{patterns}"),
        12 => pick(
            random,
            &["is:unhealthy", "(is:unhealthy OR kind:pods OR image:a)"],
        )
        .into(),
        _ => format!("status{steps}.b:{patterns}"),
    };
    format!("{}{term}", pick(random, &["", "", "-"]))
}

pub(crate) async fn sql_agrees_with_in_memory_matching(catalog: &dyn Catalog) {
    let mut random = SplitMix::new(7);
    let mut objects = BTreeMap::new();
    // The second round replaces many objects, to test index updates.
    for (cluster, resource) in [CLUSTERS; 2]
        .concat()
        .into_iter()
        .flat_map(|cluster| RESOURCES.map(|resource| (cluster, resource)))
    {
        let new: Vec<Value> = (0..20).map(|_| random_object(&mut random)).collect();
        catalog
            .write(batch(cluster, resource, new.iter().map(put)))
            .await
            .unwrap();
        objects.extend(
            new.into_iter()
                .map(|object| ((cluster, key_of(object.to_string().as_bytes()), resource), object)),
        );
    }
    let resource = |random: &mut SplitMix| {
        Vec::from_iter(
            random
                .coin()
                .then(|| ResourceFilter::from(&gvr(pick(random, &RESOURCES)))),
        )
    };
    let grant = |random: &mut SplitMix| Grant {
        clusters: vec![pick(random, &CLUSTERS).into(), pick(random, &CLUSTERS).into()],
        resources: resource(random),
        namespaces: random.coin().then(|| vec![pick(random, &NAMESPACES).into()]),
    };
    let mut non_empty = 0;
    for round in 0..400 {
        let terms: Vec<String> = (0..=random.below(3)).map(|_| term(&mut random)).collect();
        if crate::queries::parse(&terms.join(" ")).is_err_and(|error| error.contains("an object has one")) {
            continue;
        }
        let query = Query {
            resources: resource(&mut random),
            grants: (random.below(4) == 0).then(|| vec![grant(&mut random), grant(&mut random)]),
            count_by: (0..=random.below(2))
                .map(|_| Attribute::parse(pick(&mut random, &ATTRIBUTES)).unwrap())
                .collect(),
            limit: Some(pick(&mut random, &[11, 50, 500])),
            ..query(&format!("q={}", terms.join(" ")))
        };
        let matching = objects
            .iter()
            .filter(|((cluster, _, resource), object)| query.matches(cluster, &gvr(resource), object));
        let counted = matching.clone().map(|((cluster, ..), object)| {
            query
                .count_by
                .iter()
                .map(|it| it.values(cluster, object))
                .collect()
        });
        let counts = catalog.count(&query).await.unwrap();
        assert_eq!(
            counts,
            expected_counts(counted),
            "round {round}: {terms:?} by {:?}",
            query.count_by
        );
        let expected: Vec<_> = matching.map(|(key, _)| key.clone()).collect();
        let rows = list_all(catalog, query).await;
        let listed: Vec<_> = rows
            .iter()
            .map(|row| (&*row.stream.cluster, key_of(&row.json), &*row.stream.gvr.resource))
            .collect();
        assert_eq!(listed, expected, "round {round}: {terms:?}");
        non_empty += usize::from(!listed.is_empty());
    }
    assert!(non_empty > 200, "only {non_empty} queries select anything");
}

/// No query that the parser accepts makes a database fail.
pub(crate) async fn executes_every_valid_query(catalog: &dyn Catalog) {
    thread_local!(static PARSED: RefCell<BTreeMap<String, Query>> = RefCell::default());
    crate::lists::populate(catalog).await;
    testkit::replay(
        concat!(env!("CARGO_MANIFEST_DIR"), "/../query/fuzz/corpus/query"),
        1_500,
        |bytes| {
            let parsed = query::fuzz::parse_lines(bytes).map(|query| (format!("{query:?}"), query));
            PARSED.with_borrow_mut(|queries| queries.extend(parsed));
        },
    );
    let queries = PARSED.take();
    assert!(queries.len() > 50, "{}", queries.len());
    for query in queries.into_values() {
        list_all(
            catalog,
            Query {
                with_remaining_count: true,
                ..query
            },
        )
        .await;
    }
}
