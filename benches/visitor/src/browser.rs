//! One connection of a visitor, which counts the bytes of each response as soon as they are decrypted.

mod http2;
mod http3;

use anyhow::{Result, ensure};
use harness::interrupt;
use serde::Serialize;

use self::http2::Http2Transport;
use self::http3::Http3Transport;
use crate::resource::Resource;
use crate::site::{Contender, Site};

/// An open connection. Dropping it cancels its requests.
pub(crate) struct Browser {
    transport: Box<dyn Transport>,
    responses: Vec<Progress>,
}

/// A version of HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Protocol {
    Http2,
    Http3,
}

/// A request's position among those of its connection, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestId(usize);

struct Progress {
    resource: Resource,
    received_bytes: usize,
}

/// A part of a response's body.
#[derive(Debug, PartialEq, Eq)]
struct Chunk {
    request: RequestId,
    bytes: usize,
    is_last: bool,
}

trait Transport: Send {
    /// Sends a request, at the latest when [`Self::receive`] is called.
    fn request(&mut self, id: RequestId, resource: Resource) -> Result<()>;

    /// Waits for the next part of any response.
    fn receive(&mut self) -> Result<Chunk>;
}

impl Browser {
    /// Connects from the visitor's host, with a full handshake.
    pub(crate) fn open(site: &Site, contender: Contender) -> Result<Self> {
        let address = site.address(contender.server);
        let transport = site.visitor().run(|| -> Result<Box<dyn Transport>> {
            Ok(match contender.protocol {
                Protocol::Http2 => Box::new(Http2Transport::open(site.ca(), address)?),
                Protocol::Http3 => Box::new(Http3Transport::open(site.ca(), address)?),
            })
        })?;
        Ok(Self {
            transport,
            responses: Vec::new(),
        })
    }

    pub(crate) fn request(&mut self, resource: Resource) -> Result<RequestId> {
        let id = RequestId(self.responses.len());
        self.responses.push(Progress {
            resource,
            received_bytes: 0,
        });
        self.transport.request(id, resource)?;
        Ok(id)
    }

    /// Requests a resource, and receives all of it.
    pub(crate) fn fetch(&mut self, resource: Resource) -> Result<()> {
        let id = self.request(resource)?;
        self.receive_until(|it| it.received_bytes(id) == resource.bytes())
    }

    /// Receives until the condition holds. A response of the wrong size, such as an error page, is an error.
    pub(crate) fn receive_until(&mut self, mut is_done: impl FnMut(&Self) -> bool) -> Result<()> {
        while !is_done(self) {
            interrupt::check()?;
            let chunk = self.transport.receive()?;
            self.responses[chunk.request.0].add(&chunk)?;
        }
        Ok(())
    }

    pub(crate) fn received_bytes(&self, id: RequestId) -> usize {
        self.responses[id.0].received_bytes
    }

    /// The bytes of all responses.
    pub(crate) fn total_bytes(&self) -> usize {
        self.responses.iter().map(|it| it.received_bytes).sum()
    }
}

impl Progress {
    fn add(&mut self, chunk: &Chunk) -> Result<()> {
        self.received_bytes += chunk.bytes;
        let received = self.received_bytes;
        let expected = self.resource.bytes();
        ensure!(
            received == expected || (received < expected && !chunk.is_last),
            "the response for /{} has {received} bytes instead of {expected}",
            self.resource.file_name()
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_of_another_size_is_an_error() {
        let is_accepted = |bytes, is_last| {
            let mut progress = Progress {
                resource: Resource::Script,
                received_bytes: 0,
            };
            let chunk = Chunk {
                request: RequestId(0),
                bytes,
                is_last,
            };
            progress.add(&chunk).is_ok()
        };
        assert!(is_accepted(150, false));
        assert!(is_accepted(50_000, true));
        assert!(!is_accepted(150, true));
        assert!(!is_accepted(50_001, false));
    }
}
