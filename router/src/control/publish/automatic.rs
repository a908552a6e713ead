//! Publishes what the ACME thread finds in the store.

use std::sync::Arc;

use super::{Control, lock};
use crate::route::snapshot::Snapshot;
use crate::tls::{Challenges, ServedCertificate};

impl Control {
    /// Replaces the automatic certificates.
    pub fn apply_automatic<'a>(&self, all: impl IntoIterator<Item = &'a Arc<ServedCertificate>>) {
        self.change(|it| it.automatic = Arc::new(it.automatic.replaced(all, &it.certificates)));
    }

    /// Replaces the active ACME challenges.
    pub fn apply_challenges(&self, challenges: Challenges) {
        self.change(|it| it.challenges = Arc::new(challenges));
    }

    fn change(&self, change: impl FnOnce(&mut Snapshot)) {
        let mut state = lock(&self.state);
        let mut snapshot = Snapshot::clone(&state.snapshot);
        snapshot.generation += 1;
        change(&mut snapshot);
        self.publish(&mut state, snapshot);
        self.metrics.control.registry_size(state.registry_size());
    }
}
