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

    /// The format has no escapes, so the text never has a digit or a feed after `; `.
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
            0 => self.pick(&Reason::FIXED).into(),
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
fn formatted_values_are_parsed_back() {
    for seed in 0..2_000 {
        let mut random = Random(seed);
        let groups = Vec::from_iter((0..=random.below(3)).map(|_| random.group()));
        let causes = &groups[0].causes;
        assert_eq!(parse(&join(causes), &feeds()), *causes, "seed {seed}");
        assert_eq!(parse_groups(&join(&groups), &feeds()), groups, "seed {seed}");
    }
}

#[test]
fn parsing_keeps_any_text() {
    let pieces = [
        "; x",
        "; 1 of 2 cluster(s): x",
        "; 01 of +2 cluster(s): x",
        "; and 0 more cause(s)",
        "; and 2 more cause(s)",
        "; Deployment shop/web",
        "; nothing is delivered yet",
        ": x",
        " x",
        " (a, …)",
        " ()",
        " (`tombolo join --allow-all` lets the deployer grant them)",
        ALLOW,
        NOT_READY,
        ")",
    ];
    for seed in 0..2_000 {
        let message = format!("x{}", Random(seed).text(&pieces));
        assert_eq!(join(&parse(&message, &feeds())), message);
        assert_eq!(join(&parse_groups(&message, &feeds())), message);
    }
}

/// Released agents and controllers write these, so they are spelled out.
#[test]
fn released_wordings_are_understood() {
    let two = Remedy::Allow(["a/b", "c"].map(str::to_owned).into());
    for (text, reason, remedy) in [
        ("the cluster is not known", Some(Reason::ClusterUnknown), None),
        (
            "the cluster is not ready (Ready is False)",
            Some(Reason::ClusterNotReady("False".to_owned())),
            None,
        ),
        (
            "edits are waiting for an incomplete change set",
            Some(Reason::ChangeSetIncomplete),
            None,
        ),
        ("nothing is delivered yet", Some(Reason::NothingDelivered), None),
        (
            "the latest generation is not applied yet",
            Some(Reason::Outdated),
            None,
        ),
        (
            "[failed to apply a; b, timeout]",
            Some(other("[failed to apply a; b, timeout]")),
            None,
        ),
        (
            "no (grant it with `tombolo join --allow a/b` or `--allow-all`)",
            Some(other("no")),
            Some(Remedy::allow("a/b")),
        ),
        (
            "no (`tombolo join --allow-all` lets the deployer grant them)",
            Some(other("no")),
            Some(Remedy::AllowAll),
        ),
        (
            "the deployer needs `tombolo join --allow c` or `--allow-all`: no",
            None,
            Some(Remedy::allow("c")),
        ),
        (
            "the deployer needs `tombolo join --allow-all`: no",
            None,
            Some(Remedy::AllowAll),
        ),
        (
            "`tombolo join --allow c`; Job x: `tombolo join --allow a/b`",
            None,
            Some(two),
        ),
        (
            "no (grant it with `tombolo join --allow ap…",
            None,
            Some(Remedy::AllowAll),
        ),
    ] {
        let reason = reason.unwrap_or_else(|| Reason::NeedsPermission(text.to_owned()));
        let cause = Cause {
            remedy,
            ..reason.into()
        };
        assert_eq!(parse(text, &feeds()), std::slice::from_ref(&cause));
        let message = format!("3 of 4 cluster(s): {text} (a, b, …)");
        let group = Group::new(vec![cause], (3, 4), vec!["a".to_owned(), "b".to_owned()]);
        assert_eq!(parse_groups(&message, &feeds()), [group]);
    }
}

#[test]
fn the_schedulers_warning_is_a_cause_of_its_own() {
    let message = "bound to 2 cluster(s); no subscriber of the selected clusters has a weight above 0, so replicas \
                   are not divided: each cluster gets all of them";
    let reasons = Vec::from_iter(parse(message, &[]).into_iter().map(|it| it.reason));
    assert_eq!(reasons, [other("bound to 2 cluster(s)"), Reason::Undivided]);
}

#[test]
fn stored_causes_need_no_parser() {
    for seed in 0..200 {
        let mut random = Random(seed);
        let (written, mut condition) = ([random.group(), vec![random.cause()].into()], json!({}));
        set(&mut condition, &written);
        assert_eq!(groups(&condition, &[]), written, "seed {seed}");
        set(&mut condition, &[Group::default()]);
        assert_eq!(condition, json!({"message": ""}));
    }
}

#[test]
fn stale_unknown_and_oversized_causes_give_way_to_the_message() {
    for stored in [json!("Paused"), json!("FromANewerAgent"), json!(7)] {
        let causes = json!([{"causes": [{"reason": {"type": stored}}]}]);
        let condition = json!({"message": "denied", "causeGroups": causes});
        assert_eq!(groups(&condition, &[])[0].causes, [other("denied").into()]);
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
