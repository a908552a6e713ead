//! The comparison finds each kind of break and accepts each kind of addition, however the schemas are nested and written.

use serde_json::{Value, json};

use super::{Direction, breaks};

/// Pairs of an old and a new schema, with whether the change breaks input and whether it breaks output.
fn changes() -> Vec<(Value, Value, bool, bool)> {
    let text = || json!({"type": "string"});
    let nullable = || json!({"type": ["string", "null"]});
    let object = |names: &[&str], required: &[&str]| {
        let properties: Value = names.iter().map(|name| (*name, text())).collect();
        json!({"type": "object", "properties": properties, "required": required})
    };
    let values = |values: &[&str]| json!({"type": "string", "enum": values});
    let range = |least: u8, most: u8| json!({"type": "integer", "minimum": least, "maximum": most});
    vec![
        (text(), text(), false, false),
        (text(), range(1, 5), true, true),
        (text(), nullable(), false, true),
        (nullable(), text(), true, true),
        (text(), values(&["a"]), true, false),
        (values(&["a"]), text(), false, false),
        (values(&["a", "b"]), values(&["a"]), true, true),
        (values(&["a"]), values(&["a", "b"]), false, false),
        (
            values(&["a", "b"]),
            json!({"oneOf": [{"const": "b"}, {"const": "a"}]}),
            false,
            false,
        ),
        (range(1, 5), range(0, 6), false, false),
        (range(1, 5), range(2, 5), true, false),
        (range(1, 5), range(1, 4), true, false),
        (object(&["a"], &[]), object(&["b"], &[]), true, true),
        (object(&["a"], &[]), object(&["a", "b"], &[]), false, false),
        (object(&["a"], &[]), object(&["a"], &["a"]), true, false),
        (object(&["a"], &["a"]), object(&["a"], &[]), false, true),
        (
            object(&["a"], &[]),
            json!({"allOf": [object(&["a"], &[]), object(&["b"], &["b"])]}),
            true,
            false,
        ),
        (
            object(&["a", "b"], &[]),
            json!({"allOf": [object(&["a"], &[]), object(&["b"], &[])]}),
            false,
            false,
        ),
    ]
}

/// Nests a schema as `levels` say, and writes each level in one of several equivalent ways.
fn nested(mut schema: Value, levels: &[u8], random: &mut fastrand::Rng) -> Value {
    let mut definitions = json!({});
    for (depth, level) in levels.iter().enumerate() {
        schema = match random.u8(..4) {
            0 => json!({"allOf": [{}, schema]}),
            1 => json!({"oneOf": [schema]}),
            2 => {
                definitions[depth.to_string()] = schema;
                json!({"$ref": format!("#/$defs/{depth}")})
            }
            _ => schema,
        };
        schema = match level {
            0 => json!({"type": "array", "items": schema}),
            1 => json!({"type": "object", "properties": {"field": schema}}),
            2 => json!({"type": "object", "additionalProperties": schema}),
            _ => json!({"anyOf": [{"type": "boolean"}, schema]}),
        };
    }
    schema["$defs"] = definitions;
    schema
}

#[test]
fn only_breaking_changes_are_reported_at_any_depth() {
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..40 {
        for (old, new, breaks_input, breaks_output) in changes() {
            let levels = Vec::from_iter((0..round % 4).map(|_| random.u8(..4)));
            let old = nested(old, &levels, &mut random);
            let new = nested(new, &levels, &mut random);
            for (direction, is_break) in [
                (Direction::Input, breaks_input),
                (Direction::Output, breaks_output),
            ] {
                let found = breaks("file", &old, &new, direction);
                assert_eq!(
                    !found.is_empty(),
                    is_break,
                    "{direction:?} from {old} to {new}: {found:?}"
                );
            }
        }
    }
}

#[test]
fn a_recursive_schema_is_compared_to_its_end() {
    let tree =
        |name: &str| json!({"type": "object", "properties": {name: true, "child": {"$ref": "#"}}});
    assert!(breaks("file", &tree("a"), &tree("a"), Direction::Input).is_empty());
    assert_eq!(
        breaks("file", &tree("a"), &tree("b"), Direction::Input)[0],
        "file.a was removed"
    );
}
