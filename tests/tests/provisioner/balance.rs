//! A worker's way to the masters, when one of them is gone without a word. Needs root.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use harness::folder::{self, Folder};
use harness::hosts::namespace::{Host, Network};
use harness::process::Process;
use harness::{program, wait};

const PORT: u16 = 2379;

/// Answers each byte with the number of the host, until the test ends.
fn serve(host: &Host, name: u8) {
    let listener = host
        .namespace
        .run(|| TcpListener::bind(("0.0.0.0", PORT)).unwrap());
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            thread::spawn(move || {
                while client.read_exact(&mut [0]).is_ok() && client.write_all(&[name]).is_ok() {}
            });
        }
    });
}

/// A connection from the worker, and which master it leads to.
fn connect(worker: &Host) -> Option<(TcpStream, u8)> {
    let mut client = worker
        .namespace
        .run(|| TcpStream::connect(("127.0.0.1", PORT)))
        .ok()?;
    client
        .set_read_timeout(Some(Duration::from_secs(60)))
        .ok()?;
    let name = ask(&mut client)?;
    Some((client, name))
}

fn ask(client: &mut TcpStream) -> Option<u8> {
    let mut name = [0];
    client.write_all(b"?").ok()?;
    client.read_exact(&mut name).ok()?;
    Some(name[0])
}

#[test]
fn clients_of_a_master_that_vanished_are_told_and_meet_another() {
    let mut network = Network::new().unwrap();
    let masters = [1, 2].map(|name| {
        let host = network.host(&format!("master-{name}")).unwrap();
        serve(&host, name);
        host
    });
    let worker = network.host("worker-1").unwrap();
    let folder = Folder::new("balance").unwrap();
    let list = folder.path().join("masters");
    let lines: Vec<String> = masters.iter().map(|it| it.v4.to_string()).collect();
    folder::write(&list, lines.join("\n")).unwrap();
    let mut command = Command::new(program::binary("provisioner").unwrap());
    command.args([
        "balance",
        "--listen",
        &format!("127.0.0.1:{PORT}"),
        "--masters",
    ]);
    command.arg(&list);
    let _balancer =
        Process::start("balance", command, Some(&worker.namespace), folder.path()).unwrap();
    wait::until_true("the balancer to listen", || connect(&worker).is_some()).unwrap();

    // One that speaks and one that only listens, both at the same master.
    let (mut speaking, first) = connect(&worker).unwrap();
    let listening = std::iter::repeat_with(|| connect(&worker).unwrap());
    let (mut listening, _) = listening.take(20).find(|it| it.1 == first).unwrap();
    network.unplug(&masters[usize::from(first) - 1]).unwrap();
    let begun = Instant::now();
    assert_eq!(ask(&mut speaking), None);
    let told = begun.elapsed();
    assert!(!matches!(listening.read(&mut [0]), Ok(1..)));
    println!("told after {told:?}, and after {:?}", begun.elapsed());
    // Ten seconds without an acknowledgement, and what a busy machine adds.
    assert!(begun.elapsed() < Duration::from_secs(40));
    let (_, other) = connect(&worker).unwrap();
    assert_ne!(other, first);
}
