//! The socket pair between the old and the new process: one JSON object per line, and the listening sockets.
//!
//! Different versions talk to each other here. Add fields with defaults, and keep the order of the messages.

use std::collections::BTreeSet;
use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

use super::super::process::Process;
use super::draining::Draining;

/// Longest message, in bytes.
const MAX_LINE: usize = 16 << 20;
/// How long the peer may leave a write blocked.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The byte that carries one socket.
const SOCKET: u8 = 1;
/// The byte after the last socket.
const END: u8 = 0;

/// See the diagram in [`super`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "message", rename_all = "kebab-case")]
pub(super) enum Message {
    Hello {
        pid: u32,
        version: String,
        /// Always true. The previous release passes its UDP sockets only if it reads this.
        takes_udp: bool,
        #[serde(default)]
        takes_recent_requests: bool,
    },
    Offer {
        /// The route files and certificate chains that the old process serves.
        served: BTreeSet<String>,
        draining: Draining,
        /// If there are any, as many UDP sockets follow this message.
        udp_owners: Vec<Option<Process>>,
        /// A socket for the tenants' recent requests follows those.
        #[serde(default)]
        has_recent_requests: bool,
    },
    Prepared,
    Released {
        usage: Vec<Used>,
    },
    Ready,
    Done,
    /// The current `requests` of each entry in `Released`.
    InFlight {
        requests: Vec<u32>,
    },
    /// The new process exits.
    Failed {
        reason: String,
    },
}

/// What a tenant or an upstream uses of its limits.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Used {
    pub(super) tenant: String,
    /// A host rule that leads to the upstream; `None` for the tenant itself.
    pub(super) host: Option<String>,
    pub(super) requests: u32,
    /// The time until its rate allows a whole burst again.
    pub(super) refill_ns: u64,
}

pub(super) struct Channel {
    stream: UnixStream,
    /// The start of a line whose end has not arrived.
    line: Vec<u8>,
}

impl Channel {
    /// [`Channel::receive`] fails with `WouldBlock` after `timeout`, and can then be called again.
    pub(super) fn new(stream: UnixStream, timeout: Duration) -> io::Result<Self> {
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let line = Vec::new();
        Ok(Self { stream, line })
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            stream: self.stream.try_clone()?,
            line: self.line.clone(),
        })
    }

    pub(super) fn send(&mut self, message: &Message) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.stream.write_all(&line)
    }

    /// The next message; `UnexpectedEof` if the peer has exited.
    pub(super) fn receive(&mut self) -> io::Result<Message> {
        // Unbuffered: a read past the line's end would discard the sockets that follow it.
        let mut byte = [0];
        while self.line.len() < MAX_LINE {
            self.stream.read_exact(&mut byte)?;
            if byte == *b"\n" {
                return Ok(serde_json::from_slice(&std::mem::take(&mut self.line))?);
            }
            self.line.extend(byte);
        }
        Err(io::Error::other("the message is too long"))
    }

    pub(super) fn send_sockets(&mut self, sockets: &[impl AsFd]) -> io::Result<()> {
        for socket in sockets {
            let descriptors = [socket.as_fd()];
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            control.push(SendAncillaryMessage::ScmRights(&descriptors));
            let data = [IoSlice::new(&[SOCKET])];
            rustix::io::retry_on_intr(|| {
                sendmsg(&self.stream, &data, &mut control, SendFlags::NOSIGNAL)
            })?;
        }
        self.stream.write_all(&[END])
    }

    pub(super) fn receive_sockets<S: From<OwnedFd>>(&mut self) -> io::Result<Vec<S>> {
        let mut sockets = Vec::new();
        loop {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let mut byte = [END];
            let received = rustix::io::retry_on_intr(|| {
                let data = &mut [IoSliceMut::new(&mut byte)];
                recvmsg(&self.stream, data, &mut control, RecvFlags::CMSG_CLOEXEC)
            })?;
            if received.bytes == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if byte == [END] {
                return Ok(sockets);
            }
            let socket = control.drain().find_map(|message| match message {
                RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
                _ => None,
            });
            let missing = "a socket did not arrive: check the limit on open files";
            sockets.push(socket.ok_or_else(|| io::Error::other(missing))?.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn pair() -> (Channel, Channel) {
        let (one, other) = UnixStream::pair().unwrap();
        let channel = |stream| Channel::new(stream, Duration::from_millis(10)).unwrap();
        (channel(one), channel(other))
    }

    #[test]
    fn sockets_arrive_between_messages() {
        let (mut old, mut new) = pair();
        let sockets = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        old.send(&Message::Done).unwrap();
        old.send_sockets(&sockets).unwrap();
        old.send(&Message::Done).unwrap();
        drop(old);
        assert_eq!(new.receive().unwrap(), Message::Done);
        let addresses = |sockets: &[TcpListener]| -> Vec<_> {
            sockets.iter().map(|it| it.local_addr().unwrap()).collect()
        };
        let received = new.receive_sockets().unwrap();
        assert_eq!(addresses(&received), addresses(&sockets));
        assert_eq!(new.receive().unwrap(), Message::Done);
        let end = new.receive().unwrap_err();
        assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_message_survives_a_timeout_and_may_have_fields_of_a_newer_version() {
        let (mut old, mut new) = pair();
        let line = b"{\"message\":\"hello\",\"pid\":7,\"version\":\"9\",\"takes_udp\":true,\"newer\":true}\n";
        new.stream.write_all(&line[..20]).unwrap();
        assert_eq!(old.receive().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        new.stream.write_all(&line[20..]).unwrap();
        let version = "9".to_owned();
        assert_eq!(
            old.receive().unwrap(),
            Message::Hello {
                pid: 7,
                version,
                takes_udp: true,
                takes_recent_requests: false,
            }
        );
    }
}
