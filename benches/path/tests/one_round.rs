//! The benchmark runs to its end. Its figures depend on the machine, so none is checked.

use harness::folder::Folder;
use harness::tool::Tool;
use harness::wait::PATIENCE;

#[test]
fn one_round_writes_every_row_of_the_path_page() {
    let out = Folder::new("path-page").unwrap();
    let bench = Tool::new(env!("CARGO_BIN_EXE_gatehouse-bench-path"));
    let bench = bench.args(["--rounds", "1", "--out"]).args([out.path()]);
    bench.patience(18 * PATIENCE).succeed().unwrap();
    let page = std::fs::read_to_string(out.path().join("path.md")).unwrap();
    assert!(page.contains("**Not for comparison**"), "{page}");
    assert_eq!(page.matches(" KiB | ").count(), 6, "{page}");
}
