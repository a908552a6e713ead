//! How the router checks that an HTTP/2 endpoint is alive during a silent call.

use std::io;

use harness::clients::any::Version;
use harness::servers::backend::{Backend, Conversation};

use crate::every_protocol::{fetch, for_every_protocol};
use crate::framing::{HTTP2, both_protocols};

for_every_protocol! {
    a_silent_call_outlives_the_grpc_ping_policy_and_a_frozen_endpoint_is_noticed,
}

// Frame types of RFC 9113, section 6.
const SETTINGS: u8 = 4;
const PING: u8 = 6;

/// Stays silent until five frames asked for an acknowledgement, then responds on stream 1. Like a gRPC
/// server, it closes the connection at the third ping. It acknowledges only `acknowledged` frames.
fn silent_call(conversation: &mut Conversation, acknowledged: usize) -> io::Result<()> {
    conversation.exactly(24)?;
    conversation.send([0, 0, 0, SETTINGS, 0, 0, 0, 0, 0])?;
    let (mut probes, mut pings) = (0, 0);
    while probes < 5 {
        let head = conversation.exactly(9)?;
        let payload = conversation.exactly(usize::from(u16::from_be_bytes([head[1], head[2]])))?;
        match (head[3], head[4]) {
            _ if probes == acknowledged => continue,
            (SETTINGS, 0) => conversation.send([0, 0, 0, SETTINGS, 1, 0, 0, 0, 0])?,
            (PING, 0) if pings == 2 => return Ok(()),
            (PING, 0) => {
                pings += 1;
                conversation.send([&[0, 0, 8, PING, 1, 0, 0, 0, 0], &payload[..]].concat())?;
            }
            _ => continue,
        }
        probes += 1;
    }
    // HEADERS with `:status: 200` and the end of the stream.
    conversation.send([0, 0, 1, 1, 5, 0, 0, 0, 1, 0x88])?;
    conversation.until_closed()
}

fn a_silent_call_outlives_the_grpc_ping_policy_and_a_frozen_endpoint_is_noticed(version: Version) {
    for (acknowledged, status) in [(5, 200), (1, 502)] {
        let mut edge = both_protocols("keepalive");
        edge.more = "timeouts: {upstream_idle: 1s, connect: 2s}\n".into();
        let _endpoint =
            Backend::start(edge.port(9002), move |it| silent_call(it, acknowledged)).unwrap();
        let _router = edge.start().unwrap();
        assert_eq!(fetch(&edge, version, HTTP2).status(), status);
    }
}
