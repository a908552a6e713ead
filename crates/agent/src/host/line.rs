//! The agent's end of the connection: requests come in, what is told goes out, and both sides hear from each other at
//! least every few seconds.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use crate::protocol::limits::MAX_ANSWER_BYTES;
use crate::protocol::{HEARTBEAT, Hearing, Peer, Request, Told};

/// The longest line: configuration, manifests and keys of one component.
const MOST_LINE: u64 = 64 << 20;
/// Bytes of an item that are read at once.
const CHUNK: usize = 256 << 10;

/// Something that came in.
#[derive(Debug)]
pub(crate) enum Incoming {
    Request(Request),
    /// Bytes of the item that the last [`Request::Put`] announced.
    Bytes(Vec<u8>),
    /// What cannot be understood. Nothing follows it.
    Broken(String),
}

/// Reads on a thread of its own, so that a long request does not hide that the other side is gone.
pub(crate) fn listen(input: impl Read + Send + 'static) -> (Receiver<Incoming>, Arc<Peer>) {
    let (sender, receiver) = sync_channel(4);
    let peer = Peer::new();
    let known = Arc::clone(&peer);
    thread::spawn(move || {
        let peer = Arc::clone(&known);
        if let Err(error) = read(&mut BufReader::new(Hearing { input, peer }), &sender) {
            let _ = sender.send(Incoming::Broken(error.to_string()));
        }
        known.leave();
    });
    (receiver, peer)
}

fn read(input: &mut impl BufRead, sender: &SyncSender<Incoming>) -> io::Result<()> {
    loop {
        let mut line = Vec::new();
        input
            .by_ref()
            .take(MOST_LINE)
            .read_until(b'\n', &mut line)?;
        if line.is_empty() {
            return Ok(());
        }
        if line == b"\n" {
            continue;
        }
        let request = serde_json::from_slice(&line)?;
        let mut bytes = match &request {
            Request::Put { bytes, .. } => *bytes,
            _ => 0,
        };
        if sender.send(Incoming::Request(request)).is_err() {
            return Ok(());
        }
        while bytes > 0 {
            let size = usize::try_from(bytes).map_or(CHUNK, |it| it.min(CHUNK));
            let mut chunk = vec![0; size];
            input.read_exact(&mut chunk)?;
            bytes -= size as u64;
            if sender.send(Incoming::Bytes(chunk)).is_err() {
                return Ok(());
            }
        }
    }
}

/// Where answers go. Clones share it.
#[derive(Clone)]
pub(crate) struct Output(Arc<Mutex<Box<dyn Write + Send>>>);

impl Output {
    /// Says an empty line at once and then every few seconds, until `ended` has no sender left.
    pub(crate) fn new(output: impl Write + Send + 'static, ended: Receiver<()>) -> Self {
        let output = Self(Arc::new(Mutex::new(Box::new(output))));
        let beating = output.clone();
        thread::spawn(move || {
            while beating.write(b"\n").is_ok()
                && ended.recv_timeout(HEARTBEAT) == Err(RecvTimeoutError::Timeout)
            {}
        });
        output
    }

    pub(crate) fn tell(&self, told: &Told) -> io::Result<()> {
        let mut line = serde_json::to_vec(told)?;
        if line.len() >= MAX_ANSWER_BYTES {
            // The other side would end the connection.
            line = serde_json::to_vec(&Told::Failed {
                error: format!("the response is larger than {} MiB", MAX_ANSWER_BYTES >> 20),
                log: String::new(),
            })?;
        }
        line.push(b'\n');
        self.write(&line)
    }

    fn write(&self, line: &[u8]) -> io::Result<()> {
        let mut output = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        output.write_all(line)?;
        output.flush()
    }
}
