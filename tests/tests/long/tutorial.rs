//! The two guides in `docs/getting-started`, followed word for word in the playground.

use std::time::Duration;

use harness::guide::Guide;
use harness::tool::Tool;

#[test]
fn the_tutorial_ends_with_an_application_on_an_ordered_cluster() {
    follow(include_str!("../../../docs/getting-started/tutorial.md"));
}

#[test]
fn the_manual_setup_ends_with_an_application() {
    follow(include_str!(
        "../../../docs/getting-started/manual-setup.md"
    ));
}

fn follow(page: &str) {
    let stage = Tool::new(env!("CARGO_BIN_EXE_stage")).patience(Duration::from_secs(900));
    Guide::parse(page).unwrap().follow(stage, &[]).unwrap();
}
