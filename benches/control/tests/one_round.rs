//! The benchmark runs to its end. Its figures depend on the machine, so none is checked.

use harness::folder::Folder;
use harness::tool::Tool;
use harness::wait::PATIENCE;

#[test]
fn one_round_writes_every_row_of_the_control_page() {
    let out = Folder::new("control-page").unwrap();
    let bench = Tool::new(env!("CARGO_BIN_EXE_gatehouse-bench-control"));
    let bench = bench.args(["--rounds", "1", "--out"]).args([out.path()]);
    bench.patience(18 * PATIENCE).succeed().unwrap();
    let page = std::fs::read_to_string(out.path().join("control.md")).unwrap();
    assert!(page.contains("**Not for comparison**"), "{page}");
    assert_eq!(page.matches(") |\n").count(), 3, "{page}");
}
