//! The simulated connections between brokers.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use store::Range;

use super::faults::Fault;
use super::process::{RECORDED, SimulatedBroker, write_file};
use crate::model::clock::after;
use crate::replication::connection::{Call, IDLE_TIMEOUT};
use crate::replication::environment::{Environment, PeerConnection};
use crate::replication::roster::Member;
use crate::replication::server::{self, Reply};
use crate::storage::mirror::{Version, existing};
use crate::storage::view::View;

pub(super) struct SimulatedConnection {
    client: SimulatedBroker,
    server: SimulatedBroker,
}

impl Environment for SimulatedBroker {
    type Store = Self;
    type Connection = SimulatedConnection;

    fn store(&self) -> &Self {
        self
    }

    fn view(&self) -> &View {
        &self.process.view
    }

    fn directory(&self) -> &Path {
        &self.process.directory
    }

    async fn recorded_backups(&self, cluster: &str) -> Result<BTreeSet<PathBuf>> {
        let prefix = format!("{RECORDED}{cluster}/");
        let entries = self.transaction().read(Range::prefix(&prefix)).await?;
        let files = entries.iter().map(|entry| &entry.key[prefix.len()..]);
        Ok(files.map(PathBuf::from).collect())
    }

    fn now(&self) -> Instant {
        let elapsed = self.monotonic_time() * self.process.pass_speedup;
        self.group.epoch + Duration::from_millis(elapsed)
    }

    fn connect(&self, member: &Member) -> Result<SimulatedConnection> {
        let mut running = self.group.processes().into_iter();
        let process = running
            .find(|process| process.member.token == member.token)
            .context("connection refused")?;
        Ok(SimulatedConnection {
            client: self.clone(),
            server: self.group.broker(process),
        })
    }

    async fn call_all(&self, calls: &[(&Member, Call)]) -> Vec<Result<()>> {
        let threads = Vec::from_iter(calls.iter().map(|(member, call)| {
            let connection = self.connect(member);
            let call = call.clone();
            self.spawn(async move |_| Ok(connection?.request(&call).await?))
        }));
        let mut results = Vec::new();
        for thread in threads {
            results.push(thread.await.expect("the threads of a process die together"));
        }
        results
    }
}

impl PeerConnection for SimulatedConnection {
    async fn request<T: DeserializeOwned>(&mut self, call: &Call) -> io::Result<T> {
        self.transmit().await?;
        let group = &self.client.group;
        let call = call.clone();
        let mut handler = self
            .server
            .spawn(async move |server| respond(&server, call).await);
        let response = loop {
            tokio::select! {
                biased;
                response = &mut handler => break response.map_err(|_| ErrorKind::ConnectionReset)?,
                () = group.sleep(after(0, IDLE_TIMEOUT)) => {}
            }
            // A server that is merely busy keeps the connection alive.
            if self.server.process.paused_until.get() > group.time() {
                return Err(ErrorKind::TimedOut.into());
            }
        };
        self.transmit().await?;
        Ok(serde_json::from_value(response?)?)
    }

    async fn download(&mut self, cluster: &str, path: &Path, to: &Path) -> io::Result<()> {
        let call = Call::Read(cluster.to_owned(), path.to_owned());
        let Some((version, content)) = self.request::<Option<(Version, String)>>(&call).await?
        else {
            return Ok(());
        };
        // An interrupted download leaves a part of the file behind.
        fs::write(to, &content[..content.len() / 2])?;
        self.transmit().await?;
        write_file(to, &content, version.modified)
    }
}

impl SimulatedConnection {
    /// Carries one message in either direction.
    async fn transmit(&self) -> io::Result<()> {
        let group = &self.client.group;
        self.client.stall().await;
        group
            .sleep(group.below(self.client.process.latency.get()))
            .await;
        let is_cut_off =
            |broker: &SimulatedBroker| broker.process.without_peers_until.get() > group.time();
        if is_cut_off(&self.client)
            || is_cut_off(&self.server)
            || group.suffers(Fault::LostMessage, 40)
        {
            return Err(ErrorKind::ConnectionReset.into());
        }
        Ok(())
    }
}

impl Drop for SimulatedConnection {
    fn drop(&mut self) {
        // A follower changes its disk only while it has a connection.
        self.client.group.needs_check.set(true);
    }
}

async fn respond(broker: &SimulatedBroker, call: Call) -> io::Result<Value> {
    let process = &broker.process;
    if process.view.is_leader() && process.view.lease() != broker.group.store.borrow().roster.term()
    {
        broker.group.report(
            &format!("{}: {call:?}", process.member.id),
            "reply of a former leader",
        );
    }
    Ok(match server::dispatch(broker, call)? {
        Reply::AfterCopy { cluster, waits } => {
            process
                .follower
                .follow(broker, &cluster, waits)
                .await
                .map_err(io::Error::other)?;
            Value::Null
        }
        Reply::Clusters(names) => json!(names),
        Reply::Listing(listing) => json!(listing),
        Reply::File(path) => match existing(fs::metadata(&path))? {
            Some(metadata) => json!((Version::of(&metadata)?, fs::read_to_string(&path)?)),
            None => Value::Null,
        },
    })
}
