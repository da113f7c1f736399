use serde_json::json;

use super::*;

fn feeds() -> [Feed; 3] {
    [
        ("apps/v1", "Deployment", "shop", "web"),
        ("apps/v1", "Deployment", "shop", "web-2"),
        ("rbac.authorization.k8s.io/v1", "ClusterRole", "", "system:a b"),
    ]
    .map(|(api_version, kind, namespace, name)| Feed {
        kind: kind.to_owned(),
        api_version: api_version.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    })
}

fn other(text: &str) -> Reason {
    Reason::Other(text.to_owned())
}

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.0 >> 33).unwrap() % limit
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    fn text(&mut self, pieces: &[&str]) -> String {
        (0..=self.below(6)).map(|_| self.pick(pieces)).collect()
    }

    fn cause(&mut self) -> Cause {
        let text = self.text(&[
            "x",
            "; y",
            ";3",
            ": ",
            " (a, b)",
            "(",
            "`",
            "é…",
            "; Job a/b: c",
            "; and z",
        ]);
        let text = format!("is {text}");
        let (feed, allow) = (self.pick(&feeds()), Remedy::allow("a.io/bs"));
        match self.below(5) {
            0 => self
                .pick(&[Reason::Pending, Reason::Paused, Reason::Undivided])
                .into(),
            1 => Cause::about(feed, Reason::ClusterNotReady("Unknown".to_owned())),
            2 => Cause::about(feed, Reason::Unavailable(text)),
            3 => Cause {
                object: Some(feed),
                ..Cause::needs_permission(self.pick(&[None, Some("nodes")]), &text)
            },
            _ => Cause {
                remedy: self.pick(&[
                    None,
                    Some(allow),
                    Some(Remedy::AllowAll),
                    Some(Remedy::IgnoreFields),
                    Some(Remedy::Recreate),
                ]),
                ..Cause::about(feed, Reason::Other(text))
            },
        }
    }

    fn group(&mut self) -> Group {
        let examples = ["a", "edge-1.eu", "7"].map(str::to_owned)[..=self.below(3)].to_vec();
        let mut group = Group::new(vec![self.cause()], (self.pick(&[3, 40]), 50), examples);
        group.causes.extend((0..self.below(3)).map(|_| self.cause()));
        group.omitted = self.below(2);
        group
    }
}

#[test]
fn stored_causes_are_read_back() {
    for seed in 0..200 {
        let mut random = Random(seed);
        let (written, mut condition) = ([random.group(), vec![random.cause()].into()], json!({}));
        set(&mut condition, &written);
        assert_eq!(groups(&condition), written, "seed {seed}");
        set(&mut condition, &[Group::default()]);
        assert_eq!(condition, json!({"message": ""}));
    }
}

#[test]
fn a_message_without_values_is_one_cause() {
    let message =
        "1 of 2 cluster(s): the cluster is paused (a); 1 of 2 cluster(s): Deployment shop/web: denied (b)";
    let whole = vec![Cause::from(other(message))];
    assert_eq!(Message::Text(message.to_owned()).causes(), whole);
    assert_eq!(groups(&json!({"message": message})), [Group::from(whole)]);
    assert!(groups(&json!({})).is_empty());
}

#[test]
fn stale_unknown_and_oversized_causes_give_way_to_the_message() {
    for stored in [json!("Paused"), json!("FromANewerAgent"), json!(7)] {
        let causes = json!([{"causes": [{"reason": {"type": stored}}]}]);
        let condition = json!({"message": "denied", "causeGroups": causes});
        assert_eq!(groups(&condition)[0].causes, [other("denied").into()]);
    }
    let ([mut object, ..], mut condition) = (feeds(), json!({}));
    object.api_version = "v".repeat(40_000);
    set(
        &mut condition,
        &[vec![Cause::about(object, other("denied"))].into()],
    );
    assert_eq!(condition, json!({"message": "Deployment shop/web: denied"}));
}

#[test]
fn shortened_causes_format_to_the_shortened_message() {
    for seed in 0..2_000 {
        let mut random = Random(seed);
        let (causes, limit) = (random.group().causes, 1 + random.below(400));
        let mut kept = Vec::from_iter(
            causes
                .iter()
                .map(|it| it.edit(|text| text.chars().take(limit).collect())),
        );
        keep_within(&mut kept, limit);
        assert_eq!(join(&kept), join_within(&causes, limit), "seed {seed}");
        assert!(limit < 30 || kept[0].object == causes[0].object, "seed {seed}");
    }
}
