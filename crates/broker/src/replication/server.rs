//! Answers the other brokers.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;

use anyhow::{Result, ensure};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde::Serialize;

use super::connection::{Call, IDLE_TIMEOUT, prepare, receive, send};
use super::environment::Environment;
use super::follower::Follower;
use crate::shared::Broker;
use crate::storage::backups;
use crate::storage::mirror::{self, Listing, Version};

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
            match dispatch(&*self.broker, call) {
                Ok(Reply::AfterCopy { cluster, waits }) => self.follow(output, &cluster, waits),
                Ok(Reply::Clusters(names)) => respond(output, io::Result::Ok(names)),
                Ok(Reply::Listing(listing)) => respond(output, io::Result::Ok(listing)),
                Ok(Reply::File(path)) => send_file(output, &path),
                Err(error) => respond(output, Err::<(), _>(error)),
            }?;
        }
    }

    fn follow(&self, output: &mut Stream, cluster: &str, waits: bool) -> io::Result<()> {
        let (sender, result) = channel();
        thread::scope(|scope| {
            scope.spawn(move || {
                let copy = self.follower.follow(&*self.broker, cluster, waits);
                sender.send(self.broker.runtime.block_on(copy))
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

/// What a broker sends in response to a [`Call`].
pub(crate) enum Reply {
    /// The result of [`Follower::follow`] with these arguments.
    AfterCopy {
        cluster: String,
        waits: bool,
    },
    Clusters(BTreeSet<String>),
    Listing(Listing),
    /// The version and the content of this file.
    File(PathBuf),
}

/// Decides how to respond to an authenticated call.
pub(crate) fn dispatch(broker: &impl Environment, call: Call) -> io::Result<Reply> {
    let directory = broker.directory();
    match call {
        Call::Changed { cluster, waits } => Ok(Reply::AfterCopy { cluster, waits }),
        // A former leader may lack the newest backups.
        _ if !broker.view().is_leader() => Err(io::Error::other("it is not the leader")),
        Call::Clusters => backups::clusters(directory).map(Reply::Clusters),
        Call::List(cluster) if backups::is_cluster(&cluster) => {
            mirror::list(&directory.join(cluster)).map(Reply::Listing)
        }
        Call::Read(cluster, path)
            if backups::is_cluster(&cluster) && mirror::is_relative(&path) =>
        {
            Ok(Reply::File(directory.join(cluster).join(path)))
        }
        Call::List(_) | Call::Read(..) => Err(io::Error::other("the path is invalid")),
    }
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
