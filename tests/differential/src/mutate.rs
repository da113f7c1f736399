//! Random changes of objects, led by their schemas. Pure: all chance comes from [`Dice`].

use clock::SplitMix;
use machinery::schema::{Additional, Kind, Schema};
use serde_json::{Map, Value, json};

const TEXTS: [&str; 12] = [
    "",
    "",
    "other",
    "other",
    "Not Valid!",
    "UPPER",
    "a.b",
    "example.com/x",
    "*",
    "/a/../b",
    "-1",
    "sixty-four-characters-are-one-more-than-a-label-of-the-dns-holds",
];
const INTEGERS: [i64; 10] = [0, 0, -1, 1, 2, 7, 101, 3_600, 65_536, 2_147_483_647];
const QUANTITIES: [&str; 8] = ["0", "-1", "1", "0.5", "1500m", "1024Mi", "1e3", "much"];
const KEYS: [&str; 5] = ["extra", "extra", "example.com/extra", "cpu", "not valid!"];

/// Seeded chance.
#[derive(Debug)]
pub(crate) struct Dice(pub(crate) SplitMix);

impl Dice {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0.below(bound)
    }

    pub(crate) fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    /// One of some choices, of which there must be any.
    pub(crate) fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len())]
    }

    /// One item of a JSON list.
    pub(crate) fn one_of(&mut self, choices: Value) -> Value {
        self.pick(crate::items(&choices)).clone()
    }
}

/// The JSON pointer of a field.
pub(crate) fn below(pointer: &str, key: &str) -> String {
    format!("{pointer}/{}", key.replace('~', "~0").replace('/', "~1"))
}

/// The JSON pointers of all that a value holds, with their schemas, outermost first.
pub(crate) fn places<'a>(value: &Value, schema: Option<&'a Schema>) -> Vec<(String, Option<&'a Schema>)> {
    let mut found = vec![(String::new(), value, schema)];
    let mut next = 0;
    while let Some((pointer, value, schema)) = found.get(next).cloned() {
        for (key, value) in machinery::json::entries(value).filter(|(key, _)| *key != "managedFields") {
            found.push((
                below(&pointer, key),
                value,
                schema.and_then(|schema| schema.property(key)),
            ));
        }
        for (index, value) in crate::items(value).iter().enumerate() {
            found.push((format!("{pointer}/{index}"), value, schema.and_then(Schema::item)));
        }
        next += 1;
    }
    found
        .into_iter()
        .map(|(pointer, _, schema)| (pointer, schema))
        .collect()
}

/// Takes out what a pointer names.
pub(crate) fn remove(object: &mut Value, pointer: &str) -> Option<Value> {
    let (parent, key) = pointer.rsplit_once('/')?;
    let parent = object.pointer_mut(parent)?;
    match parent.as_array_mut() {
        Some(list) => key
            .parse()
            .ok()
            .filter(|index| *index < list.len())
            .map(|index| list.remove(index)),
        None => parent
            .as_object_mut()?
            .remove(&key.replace("~1", "/").replace("~0", "~")),
    }
}

/// Changes one place of an object that `wanted` takes, and tells how; `None` if the dice found nothing to do.
pub(crate) fn mutate(
    dice: &mut Dice,
    object: &mut Value,
    (schema, donor): (&Schema, &Value),
    wanted: impl Fn(&str) -> bool,
) -> Option<String> {
    let mut all = places(object, Some(schema));
    all.retain(|(pointer, _)| wanted(pointer));
    let (pointer, schema) = all.get(dice.below(all.len().max(1)))?;
    let roll = if pointer.is_empty() { 99 } else { dice.below(100) };
    let value = object.pointer_mut(pointer)?;
    match (roll, &mut *value) {
        (0..22, _) => return remove(object, pointer).map(|_| format!("{pointer} removed")),
        (22..36, _) => *value = donor.pointer(pointer).filter(|other| *other != value)?.clone(),
        (36, _) => *value = Value::Null,
        (37, _) => *value = dice.one_of(json!([true, 1.5, "text", [], {}, 4_294_967_296_i64])),
        (38..43, Value::Object(map)) => map.clear(),
        (_, Value::Object(map)) => {
            let (key, added) = new_field(dice, *schema, donor.pointer(pointer));
            let pointer = below(pointer, &key);
            let note = wanted(&pointer).then(|| format!("{pointer} = {added}"))?;
            map.insert(key, added);
            return Some(note);
        }
        (38..48, Value::Array(list)) => list.clear(),
        (48..56, Value::Array(list)) if list.len() > 1 => {
            list.reverse();
            return Some(format!("{pointer} reversed"));
        }
        (_, Value::Array(list)) => {
            let added = match dice.below(3) {
                0 => list.first()?.clone(),
                1 => donor.pointer(pointer)?.as_array()?.last()?.clone(),
                _ => invent(dice, schema.and_then(Schema::item), 2),
            };
            let note = format!("{pointer} += {added}");
            list.push(added);
            return Some(note);
        }
        (_, Value::Bool(flag)) => *flag = !*flag,
        (38..55, Value::Number(number)) => *value = number.as_i64()?.saturating_add(1).into(),
        (38..48, Value::String(word)) if !word.contains('$') => word.push('x'),
        (_, Value::Null | Value::Number(_) | Value::String(_)) => *value = invent(dice, *schema, 2),
    }
    Some(format!("{pointer} = {value}"))
}

/// A field for an object: one of another sample, one of the schema, or now and then one that nobody knows.
fn new_field(dice: &mut Dice, schema: Option<&Schema>, donor: Option<&Value>) -> (String, Value) {
    let given: Vec<_> = donor.and_then(Value::as_object).into_iter().flatten().collect();
    if !given.is_empty() && dice.percent(35) {
        let (key, value) = *dice.pick(&given);
        return (key.clone(), value.clone());
    }
    let known: Vec<&str> = schema
        .iter()
        .flat_map(|schema| schema.properties.keys())
        .map(|key| key.as_str())
        .collect();
    let key = if known.is_empty() || dice.percent(4) {
        *dice.pick(&KEYS)
    } else {
        *dice.pick(&known)
    };
    (
        key.to_owned(),
        invent(dice, schema.and_then(|schema| schema.property(key)), 2),
    )
}

/// A value of a schema's type, which may well break its constraints.
fn invent(dice: &mut Dice, schema: Option<&Schema>, depth: usize) -> Value {
    let Some(schema) = schema else {
        return dice.one_of(json!(["other", 1, {"a": "b"}, ["a"]]));
    };
    let constraints = schema.constraints.as_deref();
    if let Some(allowed) = constraints
        .and_then(|constraints| constraints.allowed.as_ref())
        .filter(|_| dice.percent(80))
    {
        return dice.pick(allowed).clone();
    }
    match schema.kind {
        Kind::Boolean => dice.percent(50).into(),
        Kind::Integer => (*dice.pick(&INTEGERS)).into(),
        Kind::Number => dice.one_of(json!([0, -1, 0.5, 1000])),
        Kind::IntOrString => dice.one_of(json!([0, -1, 1, 80, 65_536, "", "http", "0%", "50%", "101%"])),
        Kind::Any if schema.preserve_unknown => invent(dice, None, 0),
        Kind::Any => (*dice.pick(&QUANTITIES)).into(),
        Kind::String if schema.name.ends_with("MicroTime") => "2021-02-03T04:05:06.000007Z".into(),
        Kind::String => match constraints.map_or("", |constraints| constraints.format.as_str()) {
            "date-time" => dice.one_of(json!([
                "2021-02-03T04:05:06Z",
                "2021-02-03T04:05:06.5+01:00",
                "noon"
            ])),
            format if format.starts_with("byte") => dice.one_of(json!(["", "b3RoZXI=", "eA==", "!"])),
            _ => (*dice.pick(&TEXTS)).into(),
        },
        Kind::Array if depth == 0 => json!([]),
        Kind::Array => json!([invent(dice, schema.item(), depth)]),
        Kind::Object if depth == 0 => json!({}),
        Kind::Object => {
            let mut map = Map::new();
            for (key, field) in &schema.properties {
                let is_required = constraints.is_some_and(|constraints| constraints.required.contains(key));
                if dice.percent(if is_required {
                    90
                } else {
                    100 / schema.properties.len()
                }) {
                    map.insert(key.to_string(), invent(dice, Some(field), depth - 1));
                }
            }
            if let Additional::Values(values) = &schema.additional {
                map.insert(
                    (*dice.pick(&KEYS)).to_owned(),
                    invent(dice, Some(values), depth - 1),
                );
            }
            map.into()
        }
    }
}

/// A merge patch of `metadata`, more often sound than not.
pub(crate) fn metadata_patch(dice: &mut Dice) -> Value {
    let owner =
        |uid: &str| json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": uid, "controller": true});
    let sound = json!([
        {"labels": {"tier": "a"}}, {"labels": {"tier": "b", "example.com/x": ""}}, {"labels": null},
        {"annotations": {"note": "a"}}, {"annotations": {"note": "b", "Example.com/X": ""}}, {"annotations": null},
        {"finalizers": ["example.com/a"]}, {"finalizers": ["example.com/b", "example.com/a"]}, {"finalizers": []},
        {"ownerReferences": [owner("u1")]},
    ]);
    let odd = json!([
        {"labels": {"not valid!": "not valid!"}}, {"labels": {"tier": 1}}, {"labels": {}}, {"annotations": {"a/b/c": ""}},
        {"finalizers": ["bare"]}, {"finalizers": ["orphan", "foregroundDeletion"]}, {"finalizers": ["orphan"]},
        {"finalizers": ["example.com/a", "example.com/a"]}, {"ownerReferences": [{"uid": "u3"}]},
        {"ownerReferences": [owner("u1"), owner("u2")]}, {"ownerReferences": [owner("u1"), owner("u1")]},
        {"generation": 5}, {"generation": -1}, {"uid": "other"}, {"namespace": "other"}, {"selfLink": "/x"},
        {"generateName": "Not Valid"}, {"generateName": "other-"}, {"creationTimestamp": "2020-01-01T00:00:00Z"},
        {"deletionTimestamp": "2020-01-01T00:00:00Z"}, {"deletionGracePeriodSeconds": 5}, {"resourceVersion": "1"},
        {"managedFields": []}, {"managedFields": [{}]}, {"extra": 1},
    ]);
    let choices = if dice.percent(70) { sound } else { odd };
    dice.one_of(choices)
}

/// Leaves out some fields and items at every level, but for the keys of list items.
pub(crate) fn thin(dice: &mut Dice, value: &mut Value, schema: Option<&Schema>) {
    fn fields(dice: &mut Dice, value: &mut Value, schema: Option<&Schema>, list: Option<&Schema>) {
        let Some(map) = value.as_object_mut() else { return };
        let is_key = |key: &str| list.is_some_and(|list| list.list_map_keys.iter().any(|known| known == key));
        map.retain(|key, _| is_key(key) || dice.percent(70));
        for (key, value) in map {
            thin(dice, value, schema.and_then(|schema| schema.property(key)));
        }
    }
    match value.as_array_mut() {
        Some(list) => {
            list.retain(|_| dice.percent(80));
            if let Some(keyed) = schema.filter(|schema| !schema.list_map_keys.is_empty()) {
                list.iter_mut()
                    .for_each(|item| fields(dice, item, keyed.item(), schema));
            }
        }
        None if schema.is_some_and(|schema| schema.atomic_map) => {}
        None => fields(dice, value, schema, None),
    }
}

/// Adds the operations of a JSON patch that makes one value of another.
pub(crate) fn operations(pointer: &str, from: &Value, to: &Value, found: &mut Vec<Value>) {
    if let (Some(from), Some(to)) = (from.as_object(), to.as_object()) {
        for key in from.keys().filter(|key| !to.contains_key(*key)) {
            found.push(json!({"op": "remove", "path": below(pointer, key)}));
        }
        for (key, value) in to {
            match from.get(key) {
                Some(before) => operations(&below(pointer, key), before, value, found),
                None => found.push(json!({"op": "add", "path": below(pointer, key), "value": value})),
            }
        }
    } else if let Some((from, to)) = from
        .as_array()
        .zip(to.as_array())
        .filter(|(from, to)| from.len() <= to.len())
    {
        for (index, value) in to.iter().enumerate() {
            match from.get(index) {
                Some(before) => operations(&format!("{pointer}/{index}"), before, value, found),
                None => found.push(json!({"op": "add", "path": format!("{pointer}/-"), "value": value})),
            }
        }
    } else if from != to {
        found.push(json!({"op": "replace", "path": pointer, "value": to}));
    }
}
