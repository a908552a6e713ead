//! Hosts, reached by the system's own `ssh`: it honours people's configuration, agents, bastions and hardware keys, as no
//! SSH library does. At the far end runs the [`agent`].
//!
//! A tenant is root on its workers, so the far end is not trusted: whatever it sends is bounded in size and time here.

mod answers;
mod executable;
pub(crate) mod key;
mod lines;
mod pipe;
mod ssh;
#[cfg(test)]
mod tests;
mod transport;
mod trouble;

use std::io::{BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

pub use agent::protocol::Failure;
use agent::protocol::{Answer, HEARTBEAT, Hearing, Peer, Request, Told, limits};
use config::cluster::Host;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

pub use self::executable::Executable;
pub(crate) use self::pipe::Pipe;
pub(crate) use self::ssh::{attached, default_login, is_key_unknown};
pub use self::transport::{Connection, DiskEnlarger, Transport};
pub use self::trouble::Trouble;
use crate::host::cancel::CancelToken;

/// How long it may take until the agent runs, without the time to send it. Somebody may have to touch a hardware key.
const PATIENCE: Duration = Duration::from_secs(60);
/// A host that has said nothing for so long is lost. Its agent says something every five seconds.
const MOST_SILENCE: Duration = Duration::from_secs(30);
/// How long ssh may take to end once its input has.
const FAREWELL: Duration = Duration::from_secs(2);
/// How long a host may take to read one chunk of an upload.
const STALL: Duration = Duration::from_secs(60);
/// How often a login checks for cancellation.
const CANCEL_INTERVAL: Duration = Duration::from_millis(500);
const CHUNK_BYTES: usize = 256 << 10;
/// Progress that a host reports more often than this is not shown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// How this machine reaches hosts.
#[derive(Clone, Debug)]
pub struct Client {
    /// What runs at the far end.
    pub executable: Arc<Executable>,
    /// A configuration for ssh in place of the user's own, as for `ssh -F`.
    pub ssh_config: Option<PathBuf>,
    /// Whether the host is this machine, to which no ssh is needed.
    pub is_here: bool,
}

/// A host with an agent on it. Dropping it ends both connection and agent.
#[derive(Debug)]
pub struct Remote {
    name: String,
    ssh: Child,
    /// Whether `ssh` has been waited for.
    is_closed: bool,
    /// What ssh has complained of so far.
    complaints: Arc<Mutex<Vec<u8>>>,
    /// Disconnected once it has nothing more to complain of.
    complained: Mutex<Receiver<()>>,
    input: Arc<Mutex<Option<ChildStdin>>>,
    /// Lines that came back. Whoever holds them is in a conversation; there is one at a time.
    lines: Mutex<Receiver<Vec<u8>>>,
    peer: Arc<Peer>,
    /// The limit that the host exceeded, for which the connection was ended: `did not answer within 60 s`.
    violation: Arc<OnceLock<String>>,
    heart: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Remote {
    /// Connects, sends the agent unless the host has it, and starts it.
    ///
    /// # Errors
    /// What is in the way, with what to do about it.
    pub fn connect(host: &Host, client: &Client, cancel: &CancelToken) -> Result<Self, Trouble> {
        Self::connect_by(
            &ssh::Route::new(host, client.ssh_config.as_deref()),
            client,
            cancel,
        )
    }

    /// Checks that a host accepts a new connection, and not only a session on a shared one.
    fn probe(host: &Host, client: &Client) -> Result<(), Trouble> {
        let mut route = ssh::Route::new(host, client.ssh_config.as_deref());
        route.may_share = false;
        Self::connect_by(&route, client, &CancelToken::default()).map(drop)
    }

    fn connect_by(
        route: &ssh::Route,
        client: &Client,
        cancel: &CancelToken,
    ) -> Result<Self, Trouble> {
        let start = ssh::start_script(&client.executable);
        let command = match client.is_here {
            true => ssh::here(&start),
            false => route.command(&start),
        };
        Self::start(route, command, &client.executable, PATIENCE, cancel)
    }

    fn start(
        route: &ssh::Route,
        mut command: Command,
        executable: &Executable,
        timeout: Duration,
        cancel: &CancelToken,
    ) -> Result<Self, Trouble> {
        let mut ssh = command.spawn().map_err(Trouble::NoSsh)?;
        let complaints = Arc::new(Mutex::new(Vec::new()));
        let (complains, complained) = channel();
        if let Some(stderr) = ssh.stderr.take() {
            let complaints = Arc::clone(&complaints);
            thread::spawn(move || {
                lines::keep_tail(stderr, &complaints);
                drop(complains);
            });
        }
        let peer = Peer::new();
        let violation = Arc::new(OnceLock::new());
        // Without a buffer: a host that talks unasked waits, and takes no memory.
        let (sender, lines) = sync_channel(0);
        if let Some(input) = ssh.stdout.take() {
            let (known, violation) = (Arc::clone(&peer), Arc::clone(&violation));
            thread::spawn(move || {
                let peer = Arc::clone(&known);
                if let Err(what) = lines::read(BufReader::new(Hearing { input, peer }), &sender) {
                    let _ = violation.set(what);
                }
                known.leave();
            });
        }
        let mut remote = Self {
            name: route.name.clone(),
            input: Arc::new(Mutex::new(ssh.stdin.take())),
            ssh,
            is_closed: false,
            complaints,
            complained: Mutex::new(complained),
            lines: Mutex::new(lines),
            peer,
            violation,
            heart: None,
        };
        match remote.greet(executable, timeout, cancel) {
            Ok(()) => {
                remote.heart = Some(remote.beat());
                Ok(remote)
            }
            Err(_) if cancel.is_cancelled() => {
                remote.kill();
                Err(Trouble::Cancelled)
            }
            Err(greeting) => {
                remote.say_farewell();
                Err(match remote.violation.get() {
                    Some(what) => Trouble::Misbehaves {
                        name: route.name.clone(),
                        what: what.clone(),
                    },
                    None => trouble::understand(route, &greeting, &remote.last_words()),
                })
            }
        }
    }

    /// The host's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the connection has ended. Nothing can be asked any more, then.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.violation.get().is_some() || self.peer.is_gone() || self.peer.silence() > MOST_SILENCE
    }

    /// Asks for something and waits for the answer. `told` hears of everything that is said meanwhile.
    ///
    /// # Errors
    /// What the agent could not do, or that the connection is lost. It is ended if the host takes too long.
    pub fn call(&self, request: &Request, told: &mut dyn FnMut(&Told)) -> Result<Answer, Failure> {
        let answer = self.call_within(request.timeout(), request, told)?;
        if let (Request::Piece { path, offset }, Answer::Text(data)) = (request, &answer)
            && !data.is_empty()
            && let Some(reason) = limits::refuses_data_at(*offset)
        {
            return Err(anyhow::anyhow!("{path} on {} {reason}", self.name).into());
        }
        Ok(answer)
    }

    fn call_within(
        &self,
        timeout: Duration,
        request: &Request,
        told: &mut dyn FnMut(&Told),
    ) -> Result<Answer, Failure> {
        let lines = held(&self.lines);
        let line = encode(request)?;
        self.within(timeout, || {
            self.write(&mut held(&self.input), &line)?;
            self.answer(&lines, told)
        })
    }

    /// Sends an item for the host's store: `size` bytes, as [`Request::Put`] says.
    ///
    /// # Errors
    /// As [`Remote::call`], or if `content` ends too soon; the connection cannot be used any more then.
    pub fn put(
        &self,
        sha256: &str,
        blake3: Option<String>,
        program: bool,
        size: u64,
        content: impl Read,
    ) -> Result<(), Failure> {
        let lines = held(&self.lines);
        let request = Request::Put {
            sha256: sha256.to_owned(),
            blake3,
            bytes: size,
            program,
        };
        let line = encode(&request)?;
        self.within(request.timeout(), || {
            self.upload(&line, sha256, size, content)?;
            self.answer(&lines, &mut |_| {}).map(drop)
        })
    }

    /// Sends `head`, then `size` bytes of `content`.
    fn upload(
        &self,
        head: &[u8],
        name: &str,
        size: u64,
        mut content: impl Read,
    ) -> Result<(), Failure> {
        // Held until the last byte: a heartbeat among them would be taken for one of them.
        let mut input = held(&self.input);
        self.within(STALL, || self.write(&mut input, head))?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut left = size;
        while left > 0 {
            let most = usize::try_from(left).map_or(chunk.len(), |it| it.min(chunk.len()));
            if let Err(error) = content.read_exact(&mut chunk[..most]) {
                // The agent waits for the rest, which nobody has.
                input.take();
                let why = match error.kind() {
                    std::io::ErrorKind::UnexpectedEof => "it is truncated".to_owned(),
                    _ => error.to_string(),
                };
                return Err(anyhow::anyhow!("read {name}: {why}").into());
            }
            self.within(STALL, || self.write(&mut input, &chunk[..most]))?;
            left -= most as u64;
        }
        Ok(())
    }

    fn write(&self, input: &mut Option<ChildStdin>, bytes: &[u8]) -> Result<(), Failure> {
        match input.as_mut().map(|it| it.write_all(bytes)) {
            Some(Ok(())) => Ok(()),
            _ => Err(self.lost()),
        }
    }

    /// Ends the connection if `action` takes longer than `timeout`, which makes its reads and writes fail.
    fn within<T>(&self, timeout: Duration, action: impl FnOnce() -> T) -> T {
        thread::scope(|scope| {
            let (_running, ended) = channel::<()>();
            scope.spawn(move || {
                if ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
                    self.abort(format!("did not respond within {} s", timeout.as_secs()));
                }
            });
            action()
        })
    }

    fn abort(&self, violation: String) {
        let _ = self.violation.set(violation);
        self.kill();
    }

    /// Kills ssh and its proxy command. The process group is ours for as long as ssh has not been waited for.
    fn kill(&self) {
        if !self.is_closed {
            let _ = killpg(Pid::from_raw(self.ssh.id().cast_signed()), Signal::SIGKILL);
        }
    }

    fn answer(
        &self,
        lines: &Receiver<Vec<u8>>,
        told: &mut dyn FnMut(&Told),
    ) -> Result<Answer, Failure> {
        let mut shown: Option<Instant> = None;
        loop {
            let line = match lines.recv_timeout(HEARTBEAT) {
                Ok(line) if self.violation.get().is_none() => line,
                Err(RecvTimeoutError::Timeout) if !self.is_lost() => continue,
                _ => return Err(self.lost()),
            };
            let said = answers::parse(&line).map_err(|why| {
                // Later lines could not be matched with their requests.
                self.abort(format!("sent an invalid response ({why})"));
                self.lost()
            })?;
            let is_progress = matches!(said, Told::Waiting { .. });
            if !is_progress || shown.is_none_or(|it| it.elapsed() >= PROGRESS_INTERVAL) {
                shown = Some(Instant::now());
                told(&said);
            }
            match said {
                Told::Waiting { .. } => {}
                Told::Done(answer) => return Ok(answer),
                Told::Failed { error, log } => return Err(Failure { error, log }),
            }
        }
    }

    fn lost(&self) -> Failure {
        if let Some(what) = self.violation.get() {
            let name = &self.name;
            return anyhow::anyhow!("{name} {what}, so the connection was closed: check the host")
                .into();
        }
        // Of a host that says nothing any more, ssh does not know yet.
        if !self.peer.is_gone() && self.peer.silence() >= MOST_SILENCE {
            let silence = self.peer.silence().as_secs();
            let error = format!("{} has not responded for {silence} s", self.name);
            return anyhow::anyhow!(error).into();
        }
        Failure {
            error: format!("the connection to {} was lost", self.name),
            log: self.last_words(),
        }
    }

    /// Sends the agent if the host asks for it, and waits until it runs.
    fn greet(
        &self,
        executable: &Executable,
        timeout: Duration,
        cancel: &CancelToken,
    ) -> Result<(), Vec<String>> {
        let lines = held(&self.lines);
        let mut said = Vec::new();
        let mut deadline = Instant::now() + timeout;
        loop {
            if Instant::now() >= deadline {
                self.abort(format!(
                    "did not finish the SSH login within {} s",
                    timeout.as_secs()
                ));
                return Err(said);
            }
            let line = match lines.recv_timeout(CANCEL_INTERVAL) {
                _ if cancel.is_cancelled() => return Err(said),
                Ok(line) => line,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return Err(said),
            };
            // The agent's first heartbeat. What a login shell says before is no concern of ours.
            if line.is_empty() {
                return Ok(());
            }
            let line = String::from_utf8_lossy(&line).into_owned();
            if line == ssh::LACKS {
                if said.contains(&line) {
                    self.abort("requested the agent twice".to_owned());
                    return Err(said);
                }
                let size = executable.bytes.len() as u64;
                let upload = || self.upload(&[], "the agent", size, &executable.bytes[..]);
                if self.within(limits::upload_timeout(size), upload).is_err() {
                    said.push(line);
                    return Err(said);
                }
                deadline = Instant::now() + timeout;
            }
            said.push(line);
        }
    }

    /// Says every few seconds that somebody is here.
    fn beat(&self) -> (Sender<()>, JoinHandle<()>) {
        let (stop, stopped) = channel();
        let input = Arc::clone(&self.input);
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(HEARTBEAT) == Err(RecvTimeoutError::Timeout) {
                let mut input = held(&input);
                let sent = input.as_mut().map(|it| it.write_all(b"\n"));
                if !matches!(sent, Some(Ok(()))) {
                    return;
                }
            }
        });
        (stop, thread)
    }

    fn last_words(&self) -> String {
        // They may still be on their way. Nothing is ever sent; the end shows as a closed channel.
        let _ = held(&self.complained).recv_timeout(FAREWELL);
        String::from_utf8_lossy(&held(&self.complaints)).into_owned()
    }

    /// Closes the connection. The agent ends with its input, and ssh with the agent.
    fn say_farewell(&mut self) {
        // A heartbeat that the host does not read holds the input.
        self.within(FAREWELL, || held(&self.input).take());
        let end = Instant::now() + FAREWELL;
        while Instant::now() < end && matches!(self.ssh.try_wait(), Ok(None)) {
            thread::sleep(Duration::from_millis(5));
        }
        // It has ended, or is stuck: there is nothing to be lost.
        if matches!(self.ssh.try_wait(), Ok(None)) {
            self.kill();
        }
        let _ = self.ssh.kill();
        let _ = self.ssh.wait();
        self.is_closed = true;
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        // A heartbeat that cannot be written holds the input: ssh has to end before it.
        let heart = self.heart.take().map(|(stop, thread)| {
            drop(stop);
            thread
        });
        if self.is_lost() {
            self.kill();
        }
        self.say_farewell();
        if let Some(thread) = heart {
            let _ = thread.join();
        }
    }
}

/// What a panic elsewhere left is whole: each value is replaced at once.
fn held<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn encode(request: &Request) -> Result<Vec<u8>, Failure> {
    let mut line = serde_json::to_vec(request).map_err(anyhow::Error::from)?;
    line.push(b'\n');
    Ok(line)
}
