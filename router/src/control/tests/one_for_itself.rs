//! One broken file, or pair of certificates, concerns no other; what was last good of it stays, after a
//! restart too.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use config::route::HostMatch;

use super::{Files, errors_of, routes, upstream};
use crate::control::Control;
use crate::observe::metrics::Metrics;

/// A file for a tenant with these rules, all to one endpoint.
fn write(files: &Files, name: &str, tenant: &str, rules: &[&str]) {
    let mut text = routes(tenant, rules[0], "127.0.0.1:1");
    for rule in &rules[1..] {
        text += &format!("  - host: \"{rule}\"\n    upstream: web\n");
    }
    files.write(&format!("routes.d/{name}.yaml"), &text);
}

fn tenant(control: &Control, host: &str) -> Option<String> {
    Some(upstream(control, host)?.tenant.to_string())
}

fn serves(control: &Control, name: &str) -> bool {
    let certificates = &control.published().load().certificates;
    certificates.covers_some(&HostMatch::parse(name).unwrap())
}

/// Waits until so many files and pairs are kept for the next start, and looks who may read them.
fn kept(files: &Files, count: usize) {
    let end = Instant::now() + Duration::from_secs(20);
    let units = || {
        let folders = fs::read_dir(files.path("state/last-good")).ok()?;
        let folder = folders.flatten().next()?.path();
        let entries = fs::read_dir(folder).ok()?.flatten();
        let units = entries.filter(|it| it.file_name().len() == 32);
        Some(
            units
                .filter_map(|it| it.metadata().ok())
                .collect::<Vec<_>>(),
        )
    };
    loop {
        let found = units().unwrap_or_default();
        if found.len() == count {
            let modes = found.iter().map(|it| it.permissions().mode() & 0o777);
            assert!(modes.into_iter().all(|mode| mode == 0o600));
            return;
        }
        assert!(Instant::now() < end, "{} are kept", found.len());
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_broken_file_or_pair_holds_nobody_else_back() {
    let files = Files::new();
    files.certificate("other", &["www.example.net"]);
    let control = files.control();
    // A renewal that is caught half way, and a slip in a route file.
    let key = fs::read_to_string(files.path("certs/site.key")).unwrap();
    files.certificate("site", &["www.example.org"]);
    files.write("certs/site.key", &key);
    fs::set_permissions(
        files.path("certs/site.key"),
        fs::Permissions::from_mode(0o600),
    )
    .unwrap();
    files.write("routes.d/acme.yaml", "tenant: acme\nroutes: {\n");
    files.certificate("new", &["new.example.org"]);
    write(&files, "new", "new", &["new.example.org"]);
    let report = control.reload().unwrap();
    assert!(report.changed);
    let refused: Vec<_> = report
        .refused
        .iter()
        .map(|it| (&it.file, it.stays))
        .collect();
    assert_eq!(
        refused,
        [
            (&files.path("certs/site.key"), true),
            (&files.path("routes.d/acme.yaml"), true)
        ]
    );
    for name in ["www.example.org", "new.example.org"] {
        assert!(
            serves(&control, name) && tenant(&control, name).is_some(),
            "{name}"
        );
    }
    assert!(serves(&control, "x.acme.example.org"), "the pair as it was");
    // A file that is gone is gone.
    files.remove("routes.d/acme.yaml");
    control.reload().unwrap();
    assert_eq!(tenant(&control, "www.example.org"), None);
}

#[test]
fn what_was_last_good_is_in_force_after_a_restart() {
    let files = Files::new();
    files.write(
        "ca.pem",
        &fs::read_to_string(files.path("certs/site.crt")).unwrap(),
    );
    let tls = "\"]\n    tls:\n      server_name: x.example\n      ca: ../ca.pem\n";
    let text = routes("tls", "tls.example.org", "127.0.0.1:1").replace("\"]\n", tls);
    files.write("routes.d/tls.yaml", &text);
    write(&files, "gone", "gone", &["gone.example.org"]);
    let ended = files.control();
    kept(&files, 4);
    drop(ended);

    files.write("certs/site.crt", "half");
    files.write("routes.d/acme.yaml", "tenant: [");
    files.write("ca.pem", "");
    files.remove("routes.d/gone.yaml");
    write(&files, "new", "new", &["new.example.org"]);
    for _ in 0..2 {
        let control = files.control();
        assert!(serves(&control, "www.example.org"));
        for name in ["www.example.org", "tls.example.org", "new.example.org"] {
            assert!(tenant(&control, name).is_some(), "{name}");
        }
        assert_eq!(tenant(&control, "gone.example.org"), None);
        // And with each load from then on, until it is mended.
        assert_eq!(control.reload().unwrap().refused.len(), 3);
        assert!(tenant(&control, "tls.example.org").is_some());
        kept(&files, 4);
    }
}

#[test]
fn without_anything_from_before_the_rest_starts() {
    let files = Files::new();
    files.certificate("bad", &["bad.example.org"]);
    files.write("certs/bad.key", "");
    files.write("routes.d/bad.yaml", "tenant: [");
    let control = files.control();
    assert!(tenant(&control, "www.example.org").is_some());
    assert!(!serves(&control, "bad.example.org"));
    let report = control.reload().unwrap();
    assert!(report.refused.len() == 2 && report.refused.iter().all(|it| !it.stays));
    files.router("workers: none\n");
    let metrics = Arc::new(Metrics::new(SystemTime::now()));
    Control::start(&files.config(), metrics).err().unwrap();
}

#[test]
fn a_name_stays_with_the_file_that_had_it_first() {
    let files = Files::new();
    let control = files.control();
    // Earlier by name, later in time.
    write(&files, "a", "a", &["www.example.org", "a.example.org"]);
    let report = control.reload().unwrap();
    assert_eq!(tenant(&control, "www.example.org").unwrap(), "acme");
    assert_eq!(tenant(&control, "a.example.org"), None, "the file is one");
    let text = errors_of(&report.refused).to_string();
    assert!(
        text.contains("a.yaml:6:") && text.contains("is already owned by tenant acme"),
        "{text}"
    );
    kept(&files, 2);
    let restarted = files.control();
    assert_eq!(tenant(&restarted, "www.example.org").unwrap(), "acme");
    // It is let go, and taken up in the same load.
    write(&files, "acme", "acme", &["else.example.org"]);
    assert!(control.reload().unwrap().refused.is_empty());
    assert_eq!(tenant(&control, "www.example.org").unwrap(), "a");
    // Two files change places.
    write(&files, "a", "a", &["else.example.org"]);
    write(&files, "acme", "acme", &["www.example.org"]);
    assert!(control.reload().unwrap().refused.is_empty());
    assert_eq!(tenant(&control, "else.example.org").unwrap(), "a");
}

#[test]
fn a_new_suffix_does_not_take_what_others_have_in_force() {
    let files = Files::new();
    let control = files.control();
    write(&files, "a", "a", &["*.example.org"]);
    let text = errors_of(&control.reload().unwrap().refused).to_string();
    assert!(
        text.contains("*.example.org covers www.example.org, owned by tenant acme"),
        "{text}"
    );
    assert_eq!(tenant(&control, "x.example.org"), None);
    // Who no longer shares a suffix is told, and not those who have moved in.
    let shared = routes("a", "*.example.org", "127.0.0.1:1");
    files.write("routes.d/a.yaml", &format!("{shared}    shared: true\n"));
    assert!(control.reload().unwrap().refused.is_empty());
    files.write("routes.d/a.yaml", &shared);
    let report = control.reload().unwrap();
    assert!(report.refused[0].stays && report.refused[0].file.ends_with("a.yaml"));
    assert_eq!(tenant(&control, "x.example.org").unwrap(), "a");
    assert_eq!(tenant(&control, "www.example.org").unwrap(), "acme");
    // A third one loses against the second only while that one stands.
    write(&files, "b", "b", &["b.example.net", "www.example.org"]);
    write(&files, "c", "c", &["b.example.net"]);
    control.reload().unwrap();
    assert_eq!(tenant(&control, "b.example.net").unwrap(), "c");
}

#[test]
fn nothing_is_left_of_refused_files() {
    let files = Files::new();
    let control = files.control();
    let sizes = control.sizes();
    for _ in 0..3 {
        write(&files, "a", "a", &["www.example.org"]);
        control.reload().unwrap();
        files.write("routes.d/acme.yaml", "tenant: [");
        control.reload().unwrap();
        write(&files, "acme", "acme", &["www.example.org"]);
        files.remove("routes.d/a.yaml");
        control.reload().unwrap();
    }
    assert_eq!(control.sizes(), sizes);
}
