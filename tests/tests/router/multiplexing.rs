//! What holds for the streams of HTTP/2 and HTTP/3 alike.

use std::io::Read as _;

use harness::clients::any::{Trailers, Version, body};
use harness::clients::blocking::uploader;
use harness::edge::HOST;
use harness::servers::backend::{Backend, Conversation, OK};
use harness::wait;
use http::Request;

use crate::every_protocol::{edge_for_all, for_multiplexed_protocols, get, url};

for_multiplexed_protocols! {
    streams_do_not_wait_for_each_other,
    a_reset_stream_hurts_no_other,
    the_fields_of_a_stream_become_those_of_http_1,
    an_authority_with_an_empty_port_is_routed_as_without,
    a_length_that_lies_is_refused,
    an_empty_post_gets_a_length,
    uploads_that_wait_for_their_endpoint_hold_up_no_other_request,
    many_stalled_uploads_leave_room_for_another_body,
    the_last_free_stream_can_be_used_again_and_again,
}

fn streams_do_not_wait_for_each_other(version: Version) {
    let edge = edge_for_all("streams-streams");
    // Answers `/slow` only after every `/fast` has been asked for.
    let fast = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let asked = std::sync::Arc::clone(&fast);
    let _backend = Backend::start(edge.port(9001), move |conversation| {
        use std::sync::atomic::Ordering;
        while let Some(request) = conversation.request()? {
            if request.starts_with(b"GET /slow") {
                let _ = wait::until_true("the fast ones", || asked.load(Ordering::SeqCst) >= 20);
            } else {
                asked.fetch_add(1, Ordering::SeqCst);
            }
            conversation.send(OK)?;
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let slow = client.start(get("/slow")).unwrap();
    for _ in 0..20 {
        assert_eq!(client.exchange(get("/fast")).unwrap().status(), 200);
    }
    assert_eq!(slow.response().unwrap().body(), "ok");
}

fn a_reset_stream_hurts_no_other(version: Version) {
    let edge = edge_for_all("streams-reset");
    let backend = Backend::start(edge.port(9001), |conversation| {
        while let Some(request) = conversation.request()? {
            if request.starts_with(b"GET /endless") {
                conversation.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")?;
                let chunk = format!("1000\r\n{}\r\n", "x".repeat(0x1000));
                loop {
                    conversation.send(&chunk)?;
                }
            }
            conversation.send(OK)?;
        }
        Ok(())
    })
    .unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    for _ in 0..5 {
        let mut response = client.start(get("/endless")).unwrap().head().unwrap();
        response.body_mut().read_exact(&mut [0]).unwrap();
        // Dropping a body that is not at its end resets the stream.
        drop(response);
        assert_eq!(client.exchange(get("/fine")).unwrap().body(), "ok");
    }
    // A request that is reset before its body has ended is not completed upstream.
    let (writer, content) = uploader();
    let pending = client
        .start(Request::post(url("/half")).body(content).unwrap())
        .unwrap();
    writer.send("some data");
    backend.wait_for("some data").unwrap();
    writer.cancel();
    pending.response().unwrap_err();
    assert_eq!(client.exchange(get("/fine")).unwrap().body(), "ok");
    assert_eq!(backend.count("0\r\n\r\n"), 0, "half a body was completed");
    assert_eq!(backend.count("GET /fine "), 6);
}

fn the_fields_of_a_stream_become_those_of_http_1(version: Version) {
    let edge = edge_for_all("streams-fields");
    let backend = Backend::answering(
        edge.port(9001),
        "HTTP/1.1 200 OK\r\nConnection: X-Named\r\nX-Named: 1\r\nKeep-Alive: 5\r\nX-Kept: 1\r\n\
         Transfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n2\r\nok\r\n0\r\nX-Sum: 7\r\n\r\n",
    )
    .unwrap();
    let _router = edge.start().unwrap();
    let request = Request::get(url("/a%20b?c=/d&e"))
        .header("cookie", "a=1")
        .header("cookie", "b=2")
        .header("x-forwarded-for", "6.6.6.6")
        .header("te", "trailers")
        .header("x-own", "kept");
    let mut client = edge.client(version, HOST).unwrap();
    let response = client.exchange(request.body(body("")).unwrap()).unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.body(), "ok");
    for name in ["connection", "x-named", "keep-alive", "transfer-encoding"] {
        assert!(
            !response.headers().contains_key(name),
            "{name}: {:?}",
            response.headers()
        );
    }
    assert_eq!(response.headers()["x-kept"], "1");
    let Trailers(trailers) = response.extensions().get().unwrap();
    assert_eq!(trailers["x-sum"], "7");

    let recorded = backend.text().to_ascii_lowercase();
    assert!(
        recorded.starts_with("get /a%20b?c=/d&e http/1.1\r\nhost: "),
        "{recorded}"
    );
    assert_eq!(
        recorded
            .matches("\r\nhost: shop.acme.example.org\r\n")
            .count(),
        1,
        "{recorded}"
    );
    assert!(recorded.contains("\r\ncookie: a=1; b=2\r\n"), "{recorded}");
    assert!(recorded.contains("\r\nx-own: kept\r\n"), "{recorded}");
    assert!(!recorded.contains("6.6.6.6"), "{recorded}");
    assert_eq!(
        recorded.matches("x-forwarded-for:").count(),
        1,
        "{recorded}"
    );
    assert!(
        !recorded.contains("content-length"),
        "a GET without a body has none: {recorded}"
    );
}

fn an_authority_with_an_empty_port_is_routed_as_without(version: Version) {
    let edge = edge_for_all("streams-port");
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    assert_eq!(client.get(&url(":/")).unwrap().status(), 200);
    assert_eq!(backend.count(&format!("\r\nHost: {HOST}\r\n")), 1);
}

fn a_length_that_lies_is_refused(version: Version) {
    let edge = edge_for_all("streams-length");
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
    for announced in [3, 9] {
        let request = Request::post(url("/lie")).header("content-length", announced);
        let mut client = edge.client(version, HOST).unwrap();
        if let Ok(response) = client.exchange(request.body(body("hello")).unwrap()) {
            assert!(
                response.status().as_u16() >= 400,
                "length {announced} was accepted"
            );
        }
    }
    // No backend may have got a request that looks whole.
    for bytes in backend.received() {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let body = text
            .split_once("\r\n\r\n")
            .map(|(_, body)| body.len())
            .unwrap_or_default();
        assert!(body < 9, "{text}");
        assert!(!text.contains("\r\nGET"), "{text}");
    }
}

fn an_empty_post_gets_a_length(version: Version) {
    let edge = edge_for_all("streams-empty");
    let backend = Backend::answering(edge.port(9001), OK).unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    for method in ["GET", "POST", "PUT", "PATCH"] {
        let request = Request::builder().method(method).uri(url("/"));
        assert_eq!(
            client
                .exchange(request.body(body("")).unwrap())
                .unwrap()
                .status(),
            200
        );
    }
    // HTTP/3's end of the stream may come in a later packet than the head.
    let framed =
        backend.count("Content-Length: 0\r\n") + backend.count("Transfer-Encoding: chunked\r\n");
    assert_eq!(framed, 3, "{}", backend.text());
}

const SMALL_BYTES: usize = 50_000;

/// Responds to `/fast` and `/small`, and neither reads nor responds to anything else.
fn only_fast(conversation: &mut Conversation) -> std::io::Result<()> {
    while let Some(head) = conversation.head()? {
        if head.starts_with(b"POST /small") {
            conversation.exactly(SMALL_BYTES)?;
        } else if !head.starts_with(b"GET /fast") {
            std::thread::sleep(2 * wait::PATIENCE);
        }
        conversation.send(OK)?;
    }
    Ok(())
}

fn uploads_that_wait_for_their_endpoint_hold_up_no_other_request(version: Version) {
    let edge = edge_for_all("streams-waiting");
    let backend = Backend::start(edge.port(9001), only_fast).unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let upload = || {
        Request::put(url("/upload"))
            .body(body(vec![0; 4 << 20]))
            .unwrap()
    };
    let _uploads = [(); 4].map(|()| client.start(upload()).unwrap());
    wait::until_true("the uploads", || backend.count("PUT /upload") == 4).unwrap();
    for round in 0..100 {
        let mut request = get("/fast");
        let padding = format!("{round}{}", "#".repeat(7000));
        request
            .headers_mut()
            .insert("x-padding", padding.parse().unwrap());
        assert_eq!(client.exchange(request).unwrap().status(), 200);
    }
}

fn many_stalled_uploads_leave_room_for_another_body(version: Version) {
    let edge = edge_for_all("streams-stalled");
    let backend = Backend::start(edge.port(9001), only_fast).unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let content = bytes::Bytes::from(vec![0; 12 << 20]);
    let with_body = |request: http::request::Builder, length: usize| {
        let request = request.header("content-length", length);
        request.body(body(content.slice(..length))).unwrap()
    };
    let upload = || with_body(Request::put(url("/upload")), content.len());
    let _uploads = [(); 24].map(|()| client.start(upload()).unwrap());
    wait::until_true("the uploads", || backend.count("PUT /upload") == 24).unwrap();
    for _ in 0..20 {
        let request = with_body(Request::post(url("/small")), SMALL_BYTES);
        assert_eq!(client.exchange(request).unwrap().status(), 200);
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
}

fn the_last_free_stream_can_be_used_again_and_again(version: Version) {
    let mut edge = edge_for_all("streams-last");
    edge.more = "limits: {h2_streams: 32}\n".to_owned();
    let backend = Backend::start(edge.port(9001), only_fast).unwrap();
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, HOST).unwrap();
    let _watches = [(); 31].map(|()| client.start(get("/watch")).unwrap());
    wait::until_true("the watches", || backend.count("GET /watch") == 31).unwrap();
    for _ in 0..20 {
        assert_eq!(client.exchange(get("/fast")).unwrap().status(), 200);
    }
}
