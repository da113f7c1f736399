use fleet_api::annotations::{ORIGIN, OWNED_BY_DESCRIPTION};

use super::*;
use crate::disposal::{GoneBack, Installing};

const NOW: &str = "2026-01-10T00:00:00Z";
const PAST: &str = "2026-01-09T00:00:00Z";
const IN_A_WEEK: &str = "2026-01-17T00:00:00Z";
const LATER: &str = "2026-02-01T00:00:00Z";

fn object(api_version: &str, kind: &str, annotations: &[(&str, &str)]) -> Value {
    let mut object =
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "shop", "uid": "u"}});
    if kind != "Namespace" {
        meta::set_text(&mut object, "namespace", "shop");
    }
    for (key, value) in [(ORIGIN, "created"), (OWNED_BY_DESCRIPTION, "ns.a")]
        .iter()
        .chain(annotations)
    {
        meta::set_annotation(&mut object, key, value);
    }
    object
}

fn claim(annotations: &[(&str, &str)]) -> Value {
    object("v1", "PersistentVolumeClaim", annotations)
}

fn data(contents: &[Value]) -> Data {
    Data {
        exists: true,
        contents: contents.to_vec(),
    }
}

fn outcome(live: &Value, data: &Data, holder: &Holder, needs: &Needs) -> String {
    let disposal = decide(live, data, holder, needs, NOW.parse().unwrap());
    if let Disposal::Retain(until) = disposal {
        return until.to_string();
    }
    format!("{disposal:?}").split('(').next().unwrap().to_owned()
}

fn retaining(period: &str) -> Needs {
    Needs {
        period: Some(period.to_owned()),
        ..Needs::default()
    }
}

#[test]
fn only_a_step_forward_deletes_data() {
    for live in [
        claim(&[]),
        object("db.example/v1", "Database", &[]),
        object("helm.sh/v1", "Release", &[]),
        object("v1", "Namespace", &[]),
    ] {
        let id = ObjectId::from_object(&live);
        let gone_back = |confirmed| Needs {
            gone_back: Some(GoneBack { confirmed }),
            ..Needs::default()
        };
        let cases = [
            (Needs::default(), "Delete"),
            (gone_back(Vec::new()), "Leave"),
            (
                gone_back(vec![
                    ObjectId::from_object(&object("v1", "Secret", &[])).to_feed(),
                ]),
                "Leave",
            ),
            (gone_back(vec![id.to_feed()]), "Delete"),
            (
                Needs {
                    purged: vec!["u@".to_owned()],
                    newest: vec![id.clone()],
                    ..gone_back(Vec::new())
                },
                "Delete",
            ),
            (
                Needs {
                    newest: vec![id.clone()],
                    ..Needs::default()
                },
                "Hold",
            ),
            (
                Needs {
                    rollback: Some("a".to_owned()),
                    ..retaining("7d")
                },
                "Hold",
            ),
        ];
        for (needs, expected) in cases {
            assert_eq!(
                outcome(&live, &data(&[]), &Holder::Gone, &needs),
                expected,
                "{id} {needs:?}"
            );
            assert_eq!(
                outcome(&live, &Data::default(), &Holder::Gone, &needs),
                "Delete",
                "{id} without data"
            );
            assert!(
                expected == "Delete" || depends_on_data(&live, &needs),
                "{id} {needs:?}"
            );
        }
    }
}

#[test]
fn data_is_retained_until_its_deadline() {
    let purging = |token: &str| Needs {
        purged: vec![token.to_owned()],
        ..Needs::default()
    };
    let wanted = Needs {
        newest: vec![ObjectId::from_object(&claim(&[]))],
        ..Needs::default()
    };
    for (annotations, needs, expected) in [
        (&[][..], retaining("7d"), IN_A_WEEK),
        (&[(PERIOD, "7d")], Needs::default(), IN_A_WEEK),
        (&[(PERIOD, "7d")], retaining("0"), "Delete"),
        (&[], retaining("a week"), "2036-01-08T00:00:00Z"),
        (&[(UNTIL, LATER)], retaining("0"), LATER),
        (&[(UNTIL, PAST)], retaining("7d"), "Delete"),
        (&[(UNTIL, PAST)], wanted, "Hold"),
        (&[(UNTIL, LATER)], purging(&format!("u@{LATER}")), "Delete"),
        (&[(UNTIL, LATER)], purging(&format!("u@{PAST}")), LATER),
        (&[(UNTIL, LATER)], purging("u@"), LATER),
    ] {
        assert_eq!(
            outcome(&claim(annotations), &data(&[]), &Holder::Gone, &needs),
            expected,
            "{annotations:?} {needs:?}"
        );
    }
    let release = object("helm.sh/v1", "Release", &[]);
    assert_eq!(
        outcome(&release, &data(&[]), &Holder::Gone, &retaining("7d")),
        "Delete"
    );
}

#[test]
fn a_namespace_outlives_the_data_in_it() {
    let mut unmanaged = claim(&[(UNTIL, LATER)]);
    meta::ensure_annotations(&mut unmanaged).remove(OWNED_BY_DESCRIPTION);
    for (annotations, inside, expected) in [
        (&[][..], claim(&[(UNTIL, LATER)]), LATER),
        (&[(PERIOD, "7d")], claim(&[(UNTIL, LATER)]), LATER),
        (&[(UNTIL, PAST)], claim(&[(UNTIL, LATER)]), PAST),
        (&[], claim(&[]), "Defer"),
        (&[(PERIOD, "7d")], unmanaged.clone(), IN_A_WEEK),
        (&[(UNTIL, PAST)], unmanaged, "Delete"),
    ] {
        let live = object("v1", "Namespace", annotations);
        assert_eq!(
            outcome(&live, &data(&[inside]), &Holder::Gone, &Needs::default()),
            expected,
            "{annotations:?}"
        );
    }
}

#[test]
fn an_object_stays_for_the_release_that_may_take_it() {
    let release = ObjectId::from_object(&object("helm.sh/v1", "Release", &[]));
    let (expired, none) = (claim(&[(UNTIL, PAST)]), Needs::default());
    assert_eq!(outcome(&expired, &data(&[]), &Holder::Undecided, &none), PAST);
    assert_eq!(
        outcome(&expired, &data(&[]), &Holder::Present(release.clone()), &none),
        "Release"
    );
    for (has_failed, exists, expected) in [
        (false, false, "Wait"),
        (true, true, "Wait"),
        (true, false, "Delete"),
    ] {
        let needs = Needs {
            installing: Some(Installing {
                release: release.clone(),
                has_failed,
            }),
            ..Needs::default()
        };
        let data = Data {
            exists,
            contents: Vec::new(),
        };
        assert_eq!(
            outcome(&object("v1", "Service", &[]), &data, &Holder::Gone, &needs),
            expected
        );
    }
}

#[test]
fn expired_or_purged_data_waits_for_a_chart_that_may_have_it() {
    let (release, expired) = (object("helm.sh/v1", "Release", &[]), claim(&[(UNTIL, PAST)]));
    let id = ObjectId::from_object(&release);
    let waiting = Needs {
        rollback: Some("a".to_owned()),
        newest: vec![id.clone()],
        ..Needs::default()
    };
    let failing = Needs {
        installing: Some(Installing {
            release: id,
            has_failed: true,
        }),
        purged: vec!["u@".to_owned()],
        ..Needs::default()
    };
    for (live, needs, expected) in [
        (&expired, &waiting, PAST),
        (&expired, &failing, PAST),
        (
            &expired,
            &Needs {
                newest: Vec::new(),
                ..waiting.clone()
            },
            "Delete",
        ),
        (&release, &failing, "Wait"),
    ] {
        assert_eq!(
            outcome(live, &data(&[]), &Holder::Gone, needs),
            expected,
            "{live} {needs:?}"
        );
    }
}

#[test]
fn an_operator_stays_while_its_object_is_held_for_a_rollback() {
    let needs = Needs {
        rollback: Some("a".to_owned()),
        has_held_operand: true,
        ..Needs::default()
    };
    let decide = |live| outcome(&live, &Data::default(), &Holder::Gone, &needs);
    assert_eq!(decide(object("apps/v1", "Deployment", &[])), "Hold");
    assert_eq!(decide(object("db.example/v1", "Backup", &[])), "Delete");
}

#[test]
fn a_wanted_object_has_the_period_and_no_deadline() {
    let mut live = claim(&[(UNTIL, LATER), (FROM, "default/a")]);
    for period in [Some("7d"), None] {
        let patch = wanted_patch(&live, period).unwrap();
        machinery::patch::merge_patch(&mut live, &patch);
        assert_eq!(
            (meta::annotation(&live, PERIOD), retention::deadline(&live)),
            (period, None)
        );
        assert_eq!(wanted_patch(&live, period), None);
    }
    assert_eq!(wanted_patch(&live, Some("0")), None);
}
