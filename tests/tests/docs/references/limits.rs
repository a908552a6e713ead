//! `docs/reference/limits.md`, from the constants that `limits.txt` names and the ranges in the JSON Schemas.

use serde_json::Value;

use crate::manual::read;

/// Markdown in which `{UNIT FILE NAME}` stands for the value of a constant. Most are private, so they are read from the source.
const TEMPLATE: &str = include_str!("limits.txt");

#[test]
fn every_limit_has_the_value_that_the_code_enforces() {
    let mut parts = TEMPLATE.split('{');
    let mut page = format!("\n{}", parts.next().unwrap());
    for part in parts {
        let (placeholder, rest) = part.split_once('}').unwrap();
        let [unit, file, name] = placeholder.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{placeholder}");
        };
        let bounds = constant(file, name).into_iter().map(|it| show(it, unit));
        page += &(bounds.collect::<Vec<_>>().join(" to ") + rest);
    }
    page += "\n## Ranges of fields\n\n| file | field | range |\n|---|---|---|\n";
    for (file, schema) in [
        ("router.yaml", "router"),
        ("route file", "routes"),
        ("registrar.yaml", "registrar"),
        ("nodeguard.yaml", "nodeguard"),
        ("peer file", "peers"),
        ("cluster.yaml", "cluster"),
        ("broker.yaml", "broker"),
        ("plans.yaml", "plans"),
    ] {
        let schema = read(&format!("config/schemas/{schema}.json"));
        for (field, range) in ranges(&serde_json::from_str(&schema).unwrap(), "") {
            page += &format!("| {file} | `{field}` | {range} |\n");
        }
    }
    super::assert_page_ends_with("docs/reference/limits.md", &page);
}

/// The value of a constant or a field's default, or both ends of a range. Durations are in seconds.
fn constant(file: &str, name: &str) -> Vec<u64> {
    let source = read(file);
    let value = source.lines().find_map(|line| {
        if let Some(default) = line.strip_prefix(&format!("            {name}: ")) {
            return default.strip_suffix(',');
        }
        let (_, declaration) = line.split_once(&format!("const {name}: "))?;
        declaration.split_once(" = ")?.1.strip_suffix(';')
    });
    let value = value.unwrap_or_else(|| panic!("{file} has no {name}: correct limits.txt"));
    let value = value.trim_start_matches("Duration::from_secs(");
    let product = |text: &str| -> u64 {
        let factors = text.split('*').map(|it| it.trim().replace('_', ""));
        factors.map(|it| it.parse::<u64>().expect(name)).product()
    };
    let bounds = value.trim_end_matches(')').split("..=");
    let shifted = bounds.map(|it| it.split("<<").map(product).reduce(|a, b| a << b));
    shifted.flatten().collect()
}

fn show(value: u64, unit: &str) -> String {
    let units: &[(u64, &str)] = match unit {
        "bytes" => &[
            (1 << 30, "GiB"),
            (1 << 20, "MiB"),
            (1 << 10, "KiB"),
            (1, "bytes"),
        ],
        "time" => &[(86_400, "d"), (3600, "h"), (60, "min"), (1, "s")],
        "count" => return value.to_string(),
        _ => panic!("unknown unit {unit}"),
    };
    let (size, name) = units.iter().find(|it| value.is_multiple_of(it.0)).unwrap();
    format!("{} {name}", value / size)
}

/// The fields that have an upper bound, except those that take any port.
fn ranges(schema: &Value, path: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (low, high, unit) in [
        ("minimum", "maximum", ""),
        ("minItems", "maxItems", " items"),
    ] {
        let (low, high) = (schema[low].as_u64().unwrap_or(0), schema[high].as_u64());
        if let Some(high) = high.filter(|it| (low, *it) != (1, 65_535)) {
            let field = path.trim_start_matches('.').to_owned();
            found.push((field, format!("{low} to {high}{unit}")));
        }
    }
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        found.extend(ranges(field, &format!("{path}.{name}")));
    }
    for (key, step) in [("items", "[]"), ("additionalProperties", ".NAME")] {
        if schema[key].is_object() {
            found.extend(ranges(&schema[key], &format!("{path}{step}")));
        }
    }
    let alternatives = ["oneOf", "anyOf"].map(|it| schema[it].as_array());
    for alternative in alternatives.into_iter().flatten().flatten() {
        found.extend(ranges(alternative, path));
    }
    found
}
