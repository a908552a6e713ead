//! The simulated connections between brokers.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use store::LeaseId;

use super::faults::Fault;
use super::files::write_file;
use super::process::{RECORDED, SimulatedBroker};
use crate::model::clock::after;
use crate::replication::connection::{Call, IDLE_TIMEOUT};
use crate::replication::environment::{Environment, PeerConnection};
use crate::replication::roster::Member;
use crate::replication::server;
use crate::storage::database::keys;
use crate::storage::disk::BackupDisk;
use crate::storage::manifest::RecordedBackups;
use crate::storage::mirror::{self, Version, existing};
use crate::storage::replicas::ReplicaLocks;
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

    fn disk(&self) -> BackupDisk {
        let is_writable = self.process.full_until.get() <= self.group.time();
        BackupDisk {
            free_bytes: u64::from(is_writable) << 40,
            total_bytes: 1 << 41,
            is_writable,
        }
    }

    fn replicas(&self) -> &ReplicaLocks {
        &self.process.replicas
    }

    fn handovers(&self) -> &Mutex<Vec<Instant>> {
        &self.process.handovers
    }

    async fn recorded_backups(&self, cluster: &str) -> Result<Option<RecordedBackups>> {
        let prefix = format!("{RECORDED}{cluster}/");
        let read = || {
            let store = self.group.store.borrow();
            let record = store.entries.get(&keys::cluster(cluster));
            let files = store.entries.keys().filter_map(|key| {
                let bytes = (key.len() - RECORDED.len().min(key.len())) as u64;
                Some((key.strip_prefix(&prefix)?.into(), bytes))
            });
            // A purge gives the record a value.
            Ok(record
                .filter(|it| it.value.is_empty())
                .map(|_| files.collect()))
        };
        Ok(self.call_store(read).await?)
    }

    fn can_decrypt(&self, backup: &Path) -> bool {
        fs::read_to_string(backup)
            .is_ok_and(|content| !content.is_empty() && backup.ends_with(content))
    }

    async fn is_repository_config(&self, cluster: &str, _: &Path, file: &Path) -> bool {
        fs::read_to_string(file).is_ok_and(|content| content == cluster)
    }

    async fn end_lease(&self, lease: LeaseId) -> Result<()> {
        let group = &self.group;
        self.call_store(|| group.store.borrow_mut().set_expiry(lease, group.time()))
            .await?;
        group.expire_leases();
        group.report(&self.process.member.id, "handover");
        Ok(())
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
        Ok(serde_json::from_str(response?.get())?)
    }

    async fn download(&mut self, cluster: &str, path: &Path, to: &Path) -> io::Result<()> {
        let call = Call::Read(cluster.to_owned(), path.to_owned());
        let Some((version, content)) = self.request::<Option<(Version, String)>>(&call).await?
        else {
            return Ok(());
        };
        if !self.client.disk().is_writable {
            return Err(ErrorKind::StorageFull.into());
        }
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

async fn respond(broker: &SimulatedBroker, call: Call) -> io::Result<Box<RawValue>> {
    let process = &broker.process;
    if process.view.is_leader() && process.view.lease() != broker.group.store.borrow().roster.term()
    {
        broker.group.report(
            &format!("{}: {call:?}", process.member.id),
            "reply of a former leader",
        );
    }
    if !process.member.has_manifests {
        match &call {
            Call::List(cluster) if process.view.is_leader() => {
                return Ok(to_raw_value(&mirror::list(
                    &process.directory.join(cluster),
                )?)?);
            }
            Call::Clusters | Call::Read(..) if process.view.is_leader() => {}
            _ => return Err(ErrorKind::ConnectionReset.into()),
        }
    }
    let Some(file) = server::requested_file(broker, &call) else {
        let response = server::dispatch(broker, &process.follower, call).await;
        return response.map_err(io::Error::other);
    };
    let content = match existing(fs::metadata(&file))? {
        Some(metadata) => Some((Version::of(&metadata)?, fs::read_to_string(&file)?)),
        None => None,
    };
    Ok(to_raw_value(&content)?)
}
