//! Bodies of any size and pace pass in flat memory.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use harness::clients::any::Version;
use harness::clients::blocking::{Download, upload};
use harness::edge::{Edge, HOST};
use harness::servers::backend::{Backend, OK};
use harness::servers::nginx::pattern;
use harness::wait;

use crate::every_protocol::{edge_for_all, for_every_protocol};

for_every_protocol! {
    a_large_download_streams_in_flat_memory,
    a_large_upload_streams_in_flat_memory,
    a_client_that_does_not_read_makes_the_backend_wait,
    a_backend_that_does_not_read_makes_the_client_wait,
    a_watch_delivers_each_piece_as_it_comes,
}

/// Bytes of the large bodies below.
const MUCH: u64 = 200 * 1024 * 1024;

/// How much memory the router may gain while they pass: far below a body, far above its buffers.
const LITTLE: u64 = 32 * 1024 * 1024;

fn download(edge: &Edge, version: Version) -> Download {
    let client = edge.client(version, HOST).unwrap();
    client
        .download(&format!("https://{HOST}/"))
        .unwrap()
        .into_body()
}

fn a_large_download_streams_in_flat_memory(version: Version) {
    let edge = edge_for_all("forward-download");
    let _backend = Backend::start(edge.port(9001), |conversation| {
        let piece = pattern(1024 * 1024);
        while conversation.request()?.is_some() {
            conversation.send(format!("HTTP/1.1 200 OK\r\nContent-Length: {MUCH}\r\n\r\n"))?;
            for _ in 0..MUCH / (1024 * 1024) {
                conversation.send(&piece)?;
            }
        }
        Ok(())
    })
    .unwrap();
    let router = edge.start().unwrap();
    let mut client = download(&edge, version);
    let before = router.process.resident_bytes().unwrap();
    let piece = pattern(1024 * 1024);
    let mut got = vec![0; piece.len()];
    let mut most = before;
    for number in 0..MUCH / (1024 * 1024) {
        client.read_exact(&mut got).unwrap();
        assert!(got == piece, "MiB {number} is not what was sent");
        most = most.max(router.process.resident_bytes().unwrap());
    }
    assert!(
        most - before < LITTLE,
        "grew by {} KiB",
        (most - before) / 1024
    );
}

fn a_large_upload_streams_in_flat_memory(version: Version) {
    let edge = edge_for_all("forward-upload");
    let _backend = Backend::start(edge.port(9001), |conversation| {
        while conversation.head()?.is_some() {
            conversation.swallow(MUCH)?;
            conversation.send(OK)?;
        }
        Ok(())
    })
    .unwrap();
    let router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let before = router.process.resident_bytes().unwrap();
    let pieces = std::iter::repeat_n(pattern(1024 * 1024).into(), (MUCH >> 20) as usize);
    let request = http::Request::post(format!("https://{HOST}/")).header("content-length", MUCH);
    let sending = std::thread::spawn(move || client.exchange(request.body(upload(pieces))?));
    let mut most = before;
    wait::until_true("the upload", || {
        most = most.max(router.process.resident_bytes().unwrap());
        sending.is_finished()
    })
    .unwrap();
    assert_eq!(sending.join().unwrap().unwrap().body(), "ok");
    assert!(
        most - before < LITTLE,
        "grew by {} KiB",
        (most - before) / 1024
    );
}

/// The count, once it has been the same for twenty looks in a row.
fn when_held_up(sent: &AtomicU64) -> u64 {
    let (mut last, mut same) = (0, 0);
    wait::until_true("the sender to be held up", || {
        let now = sent.load(Ordering::Relaxed);
        same = if now == last && now > 0 { same + 1 } else { 0 };
        last = now;
        same >= 20
    })
    .unwrap();
    last
}

fn a_client_that_does_not_read_makes_the_backend_wait(version: Version) {
    let mut edge = edge_for_all("forward-backpressure");
    edge.more = "timeouts:\n  body_idle: 10m\n".into();
    let sent = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&sent);
    let _backend = Backend::start(edge.port(9001), move |conversation| {
        conversation.request()?;
        conversation.send(format!("HTTP/1.1 200 OK\r\nContent-Length: {MUCH}\r\n\r\n"))?;
        let piece = vec![b'x'; 64 * 1024];
        loop {
            conversation.send(&piece)?;
            counted.fetch_add(piece.len() as u64, Ordering::Relaxed);
        }
    })
    .unwrap();
    let router = edge.start().unwrap();
    let before = router.process.resident_bytes().unwrap();
    let _unread = download(&edge, version);
    let last = when_held_up(&sent);
    assert!(
        last < MUCH / 2,
        "{last} bytes were taken for a client that reads nothing"
    );
    let grown = router
        .process
        .resident_bytes()
        .unwrap()
        .saturating_sub(before);
    assert!(grown < LITTLE, "grew by {} KiB", grown / 1024);
}

fn a_backend_that_does_not_read_makes_the_client_wait(version: Version) {
    let mut edge = edge_for_all("forward-deaf");
    edge.more = "timeouts: {body_idle: 10m, drain: 1s}\n".into();
    let _deaf = std::net::TcpListener::bind(edge.port(9001)).unwrap();
    let router = edge.start().unwrap();
    let before = router.process.resident_bytes().unwrap();
    let sent = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&sent);
    let pieces = std::iter::repeat_with(move || {
        counted.fetch_add(1 << 16, Ordering::Relaxed);
        vec![0; 1 << 16].into()
    });
    let request = http::Request::put(format!("https://{HOST}/")).body(upload(pieces));
    let mut client = edge.client(version, HOST).unwrap();
    let _pending = client.start(request.unwrap()).unwrap();
    let taken = when_held_up(&sent);
    assert!(
        taken < MUCH / 10,
        "{taken} bytes were taken for a backend that reads nothing"
    );
    let grown = router
        .process
        .resident_bytes()
        .unwrap()
        .saturating_sub(before);
    assert!(grown < LITTLE, "grew by {} KiB", grown / 1024);
}

fn a_watch_delivers_each_piece_as_it_comes(version: Version) {
    let edge = edge_for_all("forward-watch");
    let (go_on, gate) = std::sync::mpsc::channel::<()>();
    let gate = std::sync::Mutex::new(gate);
    let backend = Backend::start(edge.port(9001), move |conversation| {
        conversation.request()?;
        conversation.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")?;
        // Each piece is sent only after the client has got the one before.
        for number in 0..5 {
            conversation.send(format!("7\r\nevent {number}\r\n"))?;
            let gate = gate.lock().expect("nobody panics with the gate in hand");
            let _ = gate.recv_timeout(wait::PATIENCE);
        }
        conversation.until_closed()
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = download(&edge, version);
    for number in 0..5 {
        let mut event = [0; 7];
        client.read_exact(&mut event).unwrap();
        assert_eq!(event, format!("event {number}").as_bytes());
        go_on.send(()).unwrap();
    }
    drop(client);
    wait::until_true("the backend to learn that the client has gone", || {
        backend.closed() == 1
    })
    .unwrap();
}
