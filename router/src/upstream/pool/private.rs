//! Connections that belong to one client. NTLM and Negotiate authenticate the connection and not the request (RFC 4559,
//! section 6), so whoever used such a connection next would be logged in.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;

use super::{EndpointState, Idle, Lease, Pools, is_quiet};
use crate::settings::ReloadableSettings;
use crate::upstream::admission::Gate;

/// Where a client's connection keeps its endpoint connection between requests.
#[derive(Default)]
pub(crate) struct PrivateSlot(Cell<Option<Box<Private>>>);

struct Private {
    /// A CDN's connection carries the requests of many clients.
    owner: IpAddr,
    endpoint: Rc<EndpointState>,
    idle: Idle,
}

/// Whether a request with these fields authenticates its connection.
#[inline]
pub(crate) fn authenticates_connection<'a>(
    mut fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> bool {
    fields.any(|(name, value)| {
        let has_scheme = |scheme: &&str| {
            let start = value.trim_ascii_start().get(..scheme.len());
            start.is_some_and(|it| it.eq_ignore_ascii_case(scheme.as_bytes()))
        };
        name.eq_ignore_ascii_case(b"authorization")
            && ["NTLM", "Negotiate", "Kerberos"].iter().any(has_scheme)
    })
}

impl Pools {
    /// The connection in `slot`, if it is `owner`'s, leads to the gate's upstream and is still open.
    #[inline]
    pub(crate) fn take_private(
        &self,
        slot: &PrivateSlot,
        owner: IpAddr,
        gate: &Rc<Gate>,
    ) -> Option<Lease> {
        let mut private = slot.0.take()?;
        let id = private.endpoint.endpoint.id;
        if private.owner != owner || gate.upstream.endpoints.iter().all(|it| it.id != id) {
            slot.0.set(Some(private));
            return None;
        }
        if private.idle.expires <= self.timers.now() || !is_quiet(&mut private.idle.stream) {
            return None;
        }
        let permit = gate.connection().ok()?;
        Some(
            private
                .idle
                .lease(private.endpoint.active(self.timers.now()), permit),
        )
    }

    /// Keeps a connection for `owner` alone, in place of any other in `slot`.
    pub(crate) fn put_private(
        &self,
        slot: &PrivateSlot,
        owner: IpAddr,
        lease: Lease,
        settings: &ReloadableSettings,
    ) {
        if lease.descriptor.may_idle() {
            slot.0.set(Some(Box::new(Private {
                owner,
                endpoint: Rc::clone(&lease.endpoint),
                idle: self.idle(lease, settings),
            })));
        }
    }
}
