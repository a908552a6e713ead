//! What all workers remember about PostgreSQL clients, for their messages that have no host name.
//!
//! A client sends a cancel request, or its fallback to plain text, on a new connection that any worker may accept. The
//! tables are locked only when a PostgreSQL connection starts or ends.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::route::RouteTarget;
use crate::upstream::Endpoint;

/// How soon a client falls back to plain text after a refused handshake.
const FALLBACK_TIME: Duration = Duration::from_secs(3);
const MAX_REFUSALS: usize = 1024;

static CLIENTS: LazyLock<Mutex<Clients>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Clients {
    destinations: HashMap<IpAddr, Vec<Destination>>,
    /// Oldest first.
    refusals: VecDeque<(IpAddr, Instant)>,
}

/// Where one or more of an address's sessions lead.
struct Destination {
    name: Box<str>,
    route: Arc<RouteTarget>,
    endpoint: Arc<Endpoint>,
    sessions: usize,
}

/// The one database with which an address has sessions.
pub(super) struct Database {
    pub(super) name: Box<str>,
    pub(super) route: Arc<RouteTarget>,
    pub(super) endpoints: Vec<Arc<Endpoint>>,
}

/// Lists a relayed session until it is dropped.
pub(super) struct Session {
    client: IpAddr,
    name: Box<str>,
    endpoint_id: u64,
}

impl Session {
    pub(super) fn list(
        client: IpAddr,
        name: &str,
        route: &Arc<RouteTarget>,
        endpoint: &Arc<Endpoint>,
    ) -> Self {
        let session = Self {
            client,
            name: name.to_ascii_lowercase().into(),
            endpoint_id: endpoint.id,
        };
        let mut clients = lock();
        let destinations = clients.destinations.entry(client).or_default();
        match destinations
            .iter_mut()
            .find(|known| session.leads_to(known))
        {
            Some(known) => known.sessions += 1,
            None => destinations.push(Destination {
                name: session.name.clone(),
                route: Arc::clone(route),
                endpoint: Arc::clone(endpoint),
                sessions: 1,
            }),
        }
        session
    }

    fn leads_to(&self, destination: &Destination) -> bool {
        destination.endpoint.id == self.endpoint_id && destination.name == self.name
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut clients = lock();
        let Some(destinations) = clients.destinations.get_mut(&self.client) else {
            return;
        };
        destinations.retain_mut(|destination| {
            destination.sessions -= usize::from(self.leads_to(destination));
            destination.sessions > 0
        });
        if destinations.is_empty() {
            clients.destinations.remove(&self.client);
        }
    }
}

/// `None` if the address has sessions with no database, or with several. A cancel key must not reach another database's owner.
pub(super) fn only_database(client: IpAddr) -> Option<Database> {
    let clients = lock();
    let destinations = clients.destinations.get(&client)?;
    let first = destinations.first()?;
    let is_same = |other: &Destination| {
        other.name == first.name && other.endpoint.tenant == first.endpoint.tenant
    };
    destinations.iter().all(is_same).then(|| Database {
        name: first.name.clone(),
        route: Arc::clone(&first.route),
        endpoints: destinations
            .iter()
            .map(|it| Arc::clone(&it.endpoint))
            .collect(),
    })
}

/// Call this before the client learns that the router has refused its TLS handshake.
pub(crate) fn note_refusal(client: IpAddr) {
    let refusals = &mut lock().refusals;
    if refusals.len() == MAX_REFUSALS {
        refusals.pop_front();
    }
    refusals.push_back((client, Instant::now()));
}

/// Whether a connection without TLS is probably the fallback from a handshake that the router has refused.
pub(crate) fn was_refused(client: IpAddr) -> bool {
    let since = Instant::now().checked_sub(FALLBACK_TIME);
    let clients = lock();
    let mut recent = clients
        .refusals
        .iter()
        .rev()
        .take_while(|(_, at)| Some(*at) > since);
    recent.any(|(refused, _)| *refused == client)
}

fn lock() -> MutexGuard<'static, Clients> {
    // The tables are consistent after every statement.
    CLIENTS.lock().unwrap_or_else(PoisonError::into_inner)
}
