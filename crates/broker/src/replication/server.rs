//! Answers the other brokers.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;

use anyhow::{Result, bail, ensure};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::connection::{Call, IDLE_TIMEOUT, Refresh, prepare, receive, send};
use super::environment::Environment;
use super::follower::Follower;
use super::repair;
use crate::shared::Broker;
use crate::storage::backups;
use crate::storage::manifest::Manifest;
use crate::storage::mirror::{self, Listing, Version};
use crate::storage::replicas::{self, ReplicaPaths};

/// Above what the most backups that a broker runs at once need.
const MAX_CONNECTIONS: usize = 1024;
const MAX_REQUEST_BYTES: u64 = 8192;

type Stream = StreamOwned<ServerConnection, TcpStream>;

pub(super) struct Server {
    broker: Arc<Broker>,
    follower: Arc<Follower>,
    tls: Arc<ServerConfig>,
    token: String,
}

impl Server {
    pub(super) fn new(
        broker: Arc<Broker>,
        follower: Arc<Follower>,
        tls: Arc<ServerConfig>,
        token: String,
    ) -> Self {
        Self {
            broker,
            follower,
            tls,
            token,
        }
    }

    pub(super) fn serve(self, listener: &TcpListener) {
        let server = Arc::new(self);
        for tcp in listener.incoming() {
            match tcp {
                Ok(tcp) if Arc::strong_count(&server) <= MAX_CONNECTIONS => {
                    let server = Arc::clone(&server);
                    // The caller reports a failed connection.
                    let _ = thread::Builder::new().spawn(move || server.converse(tcp));
                }
                _ => thread::sleep(super::INTERVAL),
            }
        }
    }

    fn converse(&self, tcp: TcpStream) -> Result<()> {
        prepare(&tcp)?;
        let tls = ServerConnection::new(Arc::clone(&self.tls))?;
        let mut input = BufReader::new(StreamOwned::new(tls, tcp));
        let token: String = receive(&mut input, MAX_REQUEST_BYTES)?;
        ensure!(verify_slices_are_equal(token.as_bytes(), self.token.as_bytes()).is_ok());
        loop {
            let (call, output) = (receive(&mut input, MAX_REQUEST_BYTES)?, input.get_mut());
            match requested_file(&*self.broker, &call) {
                Some(file) => send_file(output, &file),
                None => self.respond_when_done(output, call),
            }?;
        }
    }

    fn respond_when_done(&self, output: &mut Stream, call: Call) -> io::Result<()> {
        let (sender, result) = channel();
        thread::scope(|scope| {
            scope.spawn(move || {
                let response = dispatch(&*self.broker, &self.follower, call);
                drop(sender.send(self.broker.runtime.block_on(response)));
            });
            loop {
                match result.recv_timeout(IDLE_TIMEOUT / 4) {
                    Ok(result) => return respond(output, result),
                    Err(RecvTimeoutError::Timeout) => {
                        output.write_all(b" ").and_then(|()| output.flush())?
                    }
                    Err(error) => return Err(io::Error::other(error)),
                }
            }
        })
    }
}

/// The file whose version and content are the response to an authenticated call, if it is a valid [`Call::Read`].
pub(crate) fn requested_file(broker: &impl Environment, call: &Call) -> Option<PathBuf> {
    match call {
        Call::Read(cluster, path) if backups::is_cluster(cluster) && mirror::is_relative(path) => {
            Some(broker.directory().join(cluster).join(path))
        }
        _ => None,
    }
}

/// The response to any other authenticated call.
pub(crate) async fn dispatch(
    broker: &impl Environment,
    follower: &Follower,
    call: Call,
) -> Result<Box<RawValue>> {
    let directory = broker.directory();
    let response = match call {
        Call::Changed { cluster, waits } => {
            follower.follow(broker, &cluster, waits).await?;
            to_raw_value(&())
        }
        Call::Disk => to_raw_value(&broker.disk()),
        Call::Manifest(cluster) if backups::is_cluster(&cluster) => {
            let paths = ReplicaPaths::new(directory, &cluster);
            to_raw_value(&match Manifest::load(&paths.manifest) {
                Some(manifest) => manifest,
                None => {
                    let recorded = broker.recorded_backups(&cluster).await?;
                    Manifest::describe(&paths.root, &recorded.unwrap_or_default(), true)?
                }
            })
        }
        // A former leader may lack the newest backups.
        _ if !broker.view().is_leader() => bail!("it is not the leader"),
        Call::Clusters => to_raw_value(&replicas::clusters(directory)?),
        Call::Refresh(cluster, request) if backups::is_cluster(&cluster) => {
            to_raw_value(&repair::refresh(broker, &cluster, &request).await?)
        }
        Call::List(cluster) if backups::is_cluster(&cluster) => {
            let manifest = repair::refresh(broker, &cluster, &Refresh::default()).await?;
            let manifest = manifest.unwrap_or_default();
            // The caller would copy the damage over what may be the only intact file.
            ensure!(
                manifest.lost().next().is_none(),
                "the leader has lost files of that cluster: upgrade this broker, so that it can supply them"
            );
            let files = manifest.files.into_iter();
            to_raw_value(&Listing::from_iter(
                files.map(|(path, entry)| (path, entry.version)),
            ))
        }
        Call::Refresh(..) | Call::List(_) | Call::Read(..) | Call::Manifest(_) => {
            bail!("the path is invalid")
        }
    };
    Ok(response?)
}

fn respond<T: Serialize>(
    output: &mut Stream,
    result: Result<T, impl std::fmt::Display>,
) -> io::Result<()> {
    send(output, &result.map_err(|it| format!("{it:#}")))
}

fn send_file(output: &mut Stream, path: &Path) -> io::Result<()> {
    let file = match mirror::existing(File::open(path)) {
        Ok(Some(file)) => file,
        other => return respond(output, other.map(|_| None::<Version>)),
    };
    let version = Version::of(&file.metadata()?)?;
    respond(output, io::Result::Ok(Some(version)))?;
    let mut content = BufReader::with_capacity(1 << 16, file.take(version.bytes));
    if io::copy(&mut content, output)? < version.bytes {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    output.flush()
}
