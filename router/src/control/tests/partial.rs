//! A reload of only the changed route files.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::control::listing;

/// Everything that a load decides.
fn state(control: &Control) -> impl PartialEq + std::fmt::Debug + use<> {
    let Outcome::Loaded(mut report) = control.status().outcome else {
        panic!("router.yaml is valid");
    };
    report.warnings.sort();
    let snapshot = control.published().load();
    let limits = snapshot.routes.iter().map(|it| {
        (
            it.host.to_string(),
            format!("{:?}", it.upstream.owner.per_tenant.get()),
        )
    });
    (
        listing::routes(&snapshot),
        std::collections::BTreeMap::from_iter(limits),
        (report.warnings, report.refused, report.changed),
        (control.sizes(), control.uncovered().files.clone()),
    )
}

fn content() -> impl Strategy<Value = Option<String>> {
    let host = prop::sample::select(&[
        "a.acme.example.org",
        "b.acme.example.org",
        "*.acme.example.org",
        "*.b.test",
        "a.b.test",
        "c.test",
    ]);
    let more = prop::sample::select(&[
        "",
        "",
        "    shared: true\n",
        "limits: {requests: 7}\n",
        "nonsense",
    ]);
    let file = ("[xy]", host, 1..3u8, more);
    let file = file.prop_map(|(tenant, host, port, more)| {
        routes(&tenant, host, &format!("127.0.0.1:{port}")) + more
    });
    prop::option::weighted(0.8, file)
}

#[test]
fn a_changed_file_is_the_only_one_that_is_read() {
    let files = Files::new();
    let control = files.control();
    files.write(
        "routes.d/new.yaml",
        &routes("new", "new.acme.example.org", "127.0.0.1:2"),
    );
    files.remove("routes.d/acme.yaml");
    assert!(
        control
            .reload_only(&[files.path("routes.d/new.yaml")])
            .unwrap()
            .changed
    );
    assert!(upstream(&control, "new.acme.example.org").is_some());
    assert!(upstream(&control, "www.example.org").is_some());
    for other in [
        "router.yaml",
        "certs/site.crt",
        "routes.d/notes.txt",
        "routes.d",
    ] {
        assert_eq!(control.reload_only(&[files.path(other)]), None, "{other}");
    }
}

#[test]
fn a_standing_conflict_causes_no_whole_reload() {
    let files = Files::new();
    for tenant in ["first", "second"] {
        let content = routes(tenant, "same.test", "127.0.0.1:2");
        files.write(&format!("routes.d/{tenant}.yaml"), &content);
    }
    let control = files.control();
    files.write(
        "routes.d/new.yaml",
        &routes("new", "new.test", "127.0.0.1:2"),
    );
    let report = control.reload_only(&[files.path("routes.d/new.yaml")]);
    assert_eq!(report.unwrap().refused.len(), 1);
    assert!(upstream(&control, "new.test").is_some());
}

#[test]
fn the_next_start_has_the_last_good_version_of_a_file_that_was_loaded_alone() {
    let files = Files::new();
    let control = files.control();
    let load = |name: &str| {
        control
            .reload_only(&[files.path(&format!("routes.d/{name}.yaml"))])
            .unwrap()
    };
    for name in ["gone", "kept"] {
        files.write(
            &format!("routes.d/{name}.yaml"),
            &routes(name, &format!("{name}.test"), "127.0.0.1:2"),
        );
        load(name);
    }
    files.remove("routes.d/gone.yaml");
    load("gone");
    drop(control);
    files.write("routes.d/gone.yaml", "nonsense");
    files.write("routes.d/kept.yaml", "nonsense");
    let control = files.control();
    assert!(upstream(&control, "kept.test").is_some());
    assert!(upstream(&control, "gone.test").is_none());
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn it_ends_as_a_whole_reload_does(steps in prop::collection::vec(prop::collection::vec((0..4u8, content()), 1..3), 1..10)) {
        let files = Files::new();
        let (partial, whole) = (files.control(), files.control());
        for edits in steps {
            let mut changed = Vec::new();
            for (number, content) in edits {
                let name = format!("routes.d/{number}.yaml");
                match content {
                    Some(text) => files.write(&name, &text),
                    None => drop(fs::remove_file(files.path(&name))),
                }
                changed.push(files.path(&name));
            }
            partial.reload_changed(&changed).unwrap();
            whole.reload().unwrap();
            prop_assert_eq!(state(&partial), state(&whole));
        }
    }
}
