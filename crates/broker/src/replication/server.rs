//! Answers the other brokers.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;

use anyhow::{Result, ensure};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde::Serialize;

use super::connection::{Call, IDLE_TIMEOUT, prepare, receive, send};
use super::follower::Follower;
use crate::shared::Broker;
use crate::storage::backups;
use crate::storage::mirror::{self, Version};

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
        let directory = &self.broker.config.backups.directory;
        loop {
            let (call, output) = (receive(&mut input, MAX_REQUEST_BYTES)?, input.get_mut());
            match call {
                Call::Changed { cluster, waits } => self.follow(output, &cluster, waits),
                // A former leader may lack the newest backups.
                _ if !self.broker.view.is_leader() => {
                    send(output, &Err::<(), _>("it is not the leader"))
                }
                Call::Clusters => respond(output, backups::clusters(directory)),
                Call::List(cluster) if backups::is_cluster(&cluster) => {
                    respond(output, mirror::list(&directory.join(cluster)))
                }
                Call::Read(cluster, path)
                    if backups::is_cluster(&cluster) && mirror::is_relative(&path) =>
                {
                    send_file(output, &directory.join(cluster).join(path))
                }
                Call::List(_) | Call::Read(..) => {
                    send(output, &Err::<(), _>("the path is invalid"))
                }
            }?;
        }
    }

    fn follow(&self, output: &mut Stream, cluster: &str, waits: bool) -> io::Result<()> {
        let (sender, result) = channel();
        thread::scope(|scope| {
            scope.spawn(move || sender.send(self.follower.follow(cluster, waits)));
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
