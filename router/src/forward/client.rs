//! What is known of a client's connection, for all of its requests.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use config::route::HostMatch;

use crate::observe::access_log::Tls;
use crate::tls::CertEntry;
use crate::upstream::PrivateSlot;
use crate::wire::http1::rewrite::Forwarding;
use crate::worker::ClientSocket;

/// A client whose TLS handshake is done.
pub(crate) struct Client {
    pub(crate) socket: ClientSocket,
    /// Its address, as the socket says.
    pub(crate) peer: SocketAddr,
    /// The listener's port.
    pub(crate) local_port: u16,
    /// The certificate it was served: requests for hosts beyond it are misdirected.
    pub(crate) certificate: Arc<CertEntry>,
    /// Whether its forwarding headers are kept.
    pub(crate) trusted: bool,
    /// What the access log tells of its TLS session.
    pub(crate) tls: Tls,
    /// The endpoint connection that it has logged in on.
    pub(crate) private: PrivateSlot,
    /// Whether it can reach the UDP port, and has not been told so on this connection.
    pub(crate) needs_alt_svc: Cell<bool>,
    /// The rule of its last request's route.
    pub(crate) last_rule: RefCell<Option<Rc<HostMatch>>>,
}

impl Client {
    /// A copy of a route's rule, which its requests share. The route's own reference count would be shared by all workers.
    #[inline]
    pub(super) fn share_rule(&self, rule: &HostMatch) -> Rc<HostMatch> {
        let last = &mut *self.last_rule.borrow_mut();
        last.take_if(|it| **it != *rule);
        Rc::clone(last.get_or_insert_with(|| Rc::new(rule.clone())))
    }

    /// The forwarding headers of a request from `address`. A trusted proxy's own headers name that address already.
    #[inline]
    pub(super) fn forwarding<'a>(&self, address: IpAddr, host: &'a str) -> Forwarding<'a> {
        Forwarding {
            client: if self.trusted {
                self.peer.ip()
            } else {
                address
            },
            host,
            port: self.local_port,
            trusted: self.trusted,
        }
    }
}
