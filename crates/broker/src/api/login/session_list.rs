//! A user's view of their own sessions.

use std::cmp::Reverse;

use store::{KeyValue, Range};
use tenant_api::ListedSession;

use super::User;
use super::sessions::{self, Session};
use crate::model::clock::{self, rfc3339_seconds};
use crate::shared::Broker;
use crate::storage::database::{DatabaseError, decode, keys};

/// The length of a session's ID. It needs to be unique only among one user's sessions.
const ID_BYTES: usize = 6;

impl User {
    pub(in crate::api) async fn sessions(
        &self,
        broker: &Broker,
    ) -> Result<Vec<ListedSession>, DatabaseError> {
        let mut entries = self.entries(broker).await?;
        entries.sort_by_key(|it| Reverse(it.created));
        let mut listed = Vec::new();
        for entry in entries {
            let Session {
                expires, origin, ..
            } = decode(&entry)?;
            if clock::now() < expires {
                listed.push(ListedSession {
                    id: id_of(&entry),
                    current: entry.key == self.key,
                    started: origin.as_ref().map(|it| rfc3339_seconds(it.time)),
                    address: origin.as_ref().map(|it| it.address.to_string()),
                    user_agent: origin.and_then(|it| it.user_agent),
                    expires: rfc3339_seconds(expires),
                });
            }
        }
        Ok(listed)
    }

    /// Ends one of the user's sessions. Returns whether it existed.
    pub(in crate::api) async fn end_session(
        &self,
        broker: &Broker,
        id: &str,
    ) -> Result<bool, DatabaseError> {
        let entries = self.entries(broker).await?;
        let Some(entry) = entries.iter().find(|it| id_of(it) == id) else {
            return Ok(false);
        };
        sessions::end(broker, entry.lease).await?;
        Ok(true)
    }

    async fn entries(&self, broker: &Broker) -> Result<Vec<KeyValue>, DatabaseError> {
        broker
            .transaction()
            .read(Range::prefix(&keys::session(&self.id, "")))
            .await
    }
}

fn id_of(entry: &KeyValue) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, entry.key.as_bytes());
    hex::encode(&digest.as_ref()[..ID_BYTES])
}
