//! The support matrix of the components.

use std::fmt::Write as _;

use serde_json::Value;

use crate::manual::read;

#[test]
fn the_support_matrix_is_that_of_the_provisioner() {
    let file: Value = serde_json::from_str(&read("provisioner/components.json")).unwrap();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut matrix = "| component | default | in the automated tests | also run manually | end of life |\n|---|---|---|---|---|\n".to_owned();
    let mut faults =
        "| component | from | before | result | fault |\n|---|---|---|---|---|\n".to_owned();
    for component in file["components"].as_array().unwrap() {
        let [name, mut default, automated, manual] =
            ["name", "default", "automated", "manual"].map(|it| text(&component[it]));
        for (minor, version) in component["before_kubernetes"]
            .as_object()
            .into_iter()
            .flatten()
        {
            write!(default, "; {} before Kubernetes 1.{minor}", text(version)).unwrap();
        }
        let ends = component["end_of_life"].as_object().into_iter().flatten();
        let ends =
            Vec::from_iter(ends.map(|(minor, date)| format!("{minor}: {}", text(date)))).join(", ");
        writeln!(
            matrix,
            "| {name} | {default} | {automated} | {manual} | {ends} |"
        )
        .unwrap();
        for fault in component["faults"].as_array().into_iter().flatten() {
            let [from, before, reason] = ["from", "before", "reason"].map(|it| text(&fault[it]));
            let result = if fault["is_rejected"] == true {
                "Rejected"
            } else {
                "A warning"
            };
            writeln!(
                faults,
                "| {name} | {from} | {before} | {result} | It {reason} |"
            )
            .unwrap();
        }
    }
    let page = format!(
        "\nAs of {}.\n\n{matrix}\n## Known faults\n\n{faults}",
        text(&file["checked"])
    );
    super::assert_page_ends_with("docs/reference/versions.md", &page);
}
