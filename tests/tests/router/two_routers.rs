//! Two routers and one address: only where one is to take the other's place.

use std::time::Duration;

use harness::edge::router::Router;
use harness::edge::{Edge, HOST};
use harness::process::Process;
use harness::servers::backend::{Backend, OK};
use harness::{folder, wait};

fn get() -> String {
    format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n")
}

/// A second configuration of the same edge, with an admin page of its own.
fn second(edge: &Edge) -> std::path::PathBuf {
    let file = edge.folder().join("second.yaml");
    let admin = edge.port(9901);
    let text = edge
        .settings()
        .replace(&edge.admin.to_string(), &admin.to_string());
    folder::write(&file, text).unwrap();
    file
}

#[test]
fn a_second_router_is_told_which_address_is_taken() {
    let edge = Edge::with_backend("two-refused", 9001).unwrap();
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let mut router = edge.start().unwrap();
    let configuration = second(&edge);
    let start = || Router::command(&configuration).unwrap();
    let mut process = Process::start("second", start(), None, edge.folder()).unwrap();
    assert!(!process.wait(wait::PATIENCE).unwrap().success());
    let taken = edge.http[0].to_string();
    let log = process.log();
    assert!(log.contains(&taken) && log.contains("--take-over"), "{log}");
    for _ in 0..20 {
        let answer = edge.connect(HOST).unwrap().exchange(get()).unwrap();
        assert_eq!(answer.status, 200);
    }
    // Once the first one listens no more, another may start, whatever the first still has to do.
    let mut open = edge.connect(HOST).unwrap();
    open.send(&get()[..10]).unwrap();
    router.terminate();
    wait::until_true("the first router to close its listeners", || {
        edge.connect(HOST).is_err()
    })
    .unwrap();
    let mut next = Process::start("next", start(), None, edge.folder()).unwrap();
    wait::until_true("the next router", || {
        next.ended().is_some() || edge.connect(HOST).is_ok()
    })
    .unwrap();
    assert!(next.ended().is_none(), "{}", next.log());
    assert!(
        router.process.ended().is_none(),
        "it was to have a request under way"
    );
}

#[test]
fn a_router_takes_the_place_of_another() {
    let edge = Edge::with_backend("two-upgrade", 9001).unwrap();
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let mut old = edge.start().unwrap();
    let mut command = Router::command(&edge.configuration()).unwrap();
    command.arg("--take-over");
    let new = Process::start("successor", command, None, edge.folder()).unwrap();
    wait::until_true("the successor to be ready", || {
        new.log()
            .contains("will start when the previous router exits")
    })
    .unwrap();
    old.terminate();
    let mut failed = 0;
    wait::until_true("the old router to end", || {
        let answered = edge.connect(HOST).and_then(|mut it| it.exchange(get()));
        failed += u32::from(!answered.is_ok_and(|it| it.status == 200));
        old.process.ended().is_some()
    })
    .unwrap();
    assert_eq!(failed, 0);
    // It has everything then, the admin page included.
    let new = Router::of(new, None, &edge.https, edge.admin).unwrap();
    let status = edge.connect(HOST).unwrap().exchange(get()).unwrap().status;
    assert_eq!(status, 200);
    drop(new);
}

#[test]
fn of_two_that_start_at_once_one_serves() {
    for round in 0..3 {
        let edge = Edge::with_backend(&format!("two-race-{round}"), 9001).unwrap();
        edge.write_settings().unwrap();
        let files = [edge.configuration(), second(&edge)];
        let mut both = files.map(|file| {
            let command = Router::command(&file).unwrap();
            let name = file.file_stem().unwrap().to_string_lossy().into_owned();
            Process::start(&name, command, None, edge.folder()).unwrap()
        });
        wait::until_true("one to give up", || {
            both.iter_mut().any(|it| it.ended().is_some())
        })
        .unwrap();
        wait::until("the other one to serve", Duration::from_secs(30), || {
            edge.connect(HOST).ok()
        })
        .unwrap();
        let running = both.iter_mut().map(|it| it.ended());
        let running = running.filter(Option::is_none).count();
        assert_eq!(running, 1);
    }
}
