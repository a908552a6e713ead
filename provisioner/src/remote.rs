//! Hosts, reached by the system's own `ssh`: it honours people's configuration, agents, bastions and hardware keys, as no
//! SSH library does. At the far end runs this very program, as [`agent`](crate::agent).

mod executable;
mod ssh;
mod trouble;

use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use config::cluster::Host;

pub use self::executable::Executable;
pub use self::trouble::Trouble;
pub use crate::protocol::Failure;
use crate::protocol::{Answer, HEARTBEAT, Hearing, Peer, Request, Told};

/// How long it may take until the agent runs, without the time to send it. Somebody may have to touch a hardware key.
const PATIENCE: Duration = Duration::from_secs(60);
/// A host that has said nothing for so long is lost. Its agent says something every five seconds.
const MOST_SILENCE: Duration = Duration::from_secs(30);
/// How long ssh may take to end once its input has.
const FAREWELL: Duration = Duration::from_secs(2);
/// What is kept of ssh's complaints.
const MOST_COMPLAINT: usize = 16 << 10;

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
    /// What ssh has complained of so far.
    complaints: Arc<Mutex<Vec<u8>>>,
    /// Disconnected once it has nothing more to complain of.
    complained: Mutex<Receiver<()>>,
    input: Arc<Mutex<Option<ChildStdin>>>,
    /// Lines that came back. Whoever holds them is in a conversation; there is one at a time.
    lines: Mutex<Receiver<Vec<u8>>>,
    peer: Arc<Peer>,
    heart: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Remote {
    /// Connects, sends the agent unless the host has it, and starts it.
    ///
    /// # Errors
    /// What is in the way, with what to do about it.
    pub fn connect(host: &Host, client: &Client) -> Result<Self, Trouble> {
        let route = ssh::Route::new(host, client.ssh_config.as_deref());
        let start = ssh::start_script(&client.executable);
        let mut command = match client.is_here {
            true => ssh::here(&start),
            false => route.command(&start),
        };
        let mut ssh = command.spawn().map_err(Trouble::NoSsh)?;
        let complaints = Arc::new(Mutex::new(Vec::new()));
        let (complains, complained) = channel();
        if let Some(stderr) = ssh.stderr.take() {
            let complaints = Arc::clone(&complaints);
            thread::spawn(move || {
                listen_to_complaints(stderr, &complaints);
                drop(complains);
            });
        }
        let peer = Peer::new();
        let (sender, lines) = channel();
        if let Some(input) = ssh.stdout.take() {
            let known = Arc::clone(&peer);
            thread::spawn(move || {
                let peer = Arc::clone(&known);
                read_lines(BufReader::new(Hearing { input, peer }), &sender);
                known.leave();
            });
        }
        let mut remote = Self {
            name: host.name.clone(),
            input: Arc::new(Mutex::new(ssh.stdin.take())),
            ssh,
            complaints,
            complained: Mutex::new(complained),
            lines: Mutex::new(lines),
            peer,
            heart: None,
        };
        match remote.greet(&client.executable) {
            Ok(()) => {
                remote.heart = Some(remote.beat());
                Ok(remote)
            }
            Err(greeting) => {
                remote.say_farewell();
                Err(trouble::understand(&route, greeting, &remote.last_words()))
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
        self.peer.is_gone() || self.peer.silence() > MOST_SILENCE
    }

    /// Asks for something and waits for the answer. `told` hears of everything that is said meanwhile.
    ///
    /// # Errors
    /// What the agent could not do, or that the connection is lost.
    pub fn call(&self, request: &Request, told: &mut dyn FnMut(&Told)) -> Result<Answer, Failure> {
        let lines = held(&self.lines);
        let mut line = serde_json::to_vec(request).map_err(anyhow::Error::from)?;
        line.push(b'\n');
        self.send(|input| input.write_all(&line))?;
        self.answer(&lines, told)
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
        mut content: impl Read,
    ) -> Result<(), Failure> {
        let lines = held(&self.lines);
        let request = Request::Put {
            sha256: sha256.to_owned(),
            blake3,
            bytes: size,
            program,
        };
        let mut line = serde_json::to_vec(&request).map_err(anyhow::Error::from)?;
        line.push(b'\n');
        // Held until the last byte: a heartbeat among them would be taken for one of them.
        let mut input = held(&self.input);
        let sent = |input: &mut Option<ChildStdin>, bytes: &[u8]| match input.as_mut() {
            Some(pipe) => pipe.write_all(bytes).map_err(|_| self.lost()),
            None => Err(self.lost()),
        };
        sent(&mut input, &line)?;
        let mut chunk = vec![0; 256 << 10];
        let mut left = size;
        while left > 0 {
            let most = usize::try_from(left).map_or(chunk.len(), |it| it.min(chunk.len()));
            let read = match content.read(&mut chunk[..most]) {
                Ok(read @ 1..) => read,
                end => {
                    // The agent waits for the rest, which nobody has.
                    input.take();
                    let why = end
                        .err()
                        .map_or_else(|| "it is too short".into(), |it| it.to_string());
                    return Err(anyhow::anyhow!("read {sha256}: {why}").into());
                }
            };
            sent(&mut input, &chunk[..read])?;
            left -= read as u64;
        }
        drop(input);
        self.answer(&lines, &mut |_| {}).map(drop)
    }

    fn send(
        &self,
        write: impl FnOnce(&mut ChildStdin) -> std::io::Result<()>,
    ) -> Result<(), Failure> {
        let mut input = held(&self.input);
        let sent = input.as_mut().map(|it| write(it).and_then(|()| it.flush()));
        match sent {
            Some(Ok(())) => Ok(()),
            _ => Err(self.lost()),
        }
    }

    fn answer(
        &self,
        lines: &Receiver<Vec<u8>>,
        told: &mut dyn FnMut(&Told),
    ) -> Result<Answer, Failure> {
        loop {
            let line = match lines.recv_timeout(HEARTBEAT) {
                Ok(line) if line.is_empty() => continue,
                Ok(line) => line,
                Err(RecvTimeoutError::Timeout) if !self.is_lost() => continue,
                Err(_) => return Err(self.lost()),
            };
            let said = serde_json::from_slice(&line);
            let said = said.map_err(|it| anyhow::anyhow!("{} says no answer: {it}", self.name))?;
            told(&said);
            match said {
                Told::Waiting { .. } => {}
                Told::Done(answer) => return Ok(answer),
                Told::Failed { error, log } => return Err(Failure { error, log }),
            }
        }
    }

    fn lost(&self) -> Failure {
        // Of a host that says nothing any more, ssh does not know yet.
        if !self.peer.is_gone() && self.peer.silence() >= MOST_SILENCE {
            let silence = self.peer.silence().as_secs();
            let error = format!("{} has said nothing for {silence} s", self.name);
            return anyhow::anyhow!(error).into();
        }
        Failure {
            error: format!("the connection to {} is lost", self.name),
            log: self.last_words(),
        }
    }

    /// Sends the agent if the host asks for it, and waits until it runs.
    fn greet(&self, executable: &Executable) -> Result<(), Vec<String>> {
        let lines = held(&self.lines);
        let mut said = Vec::new();
        let mut deadline = Instant::now() + PATIENCE;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok(line) = lines.recv_timeout(left) else {
                return Err(said);
            };
            // The first sign of the agent. What a login shell says before is no concern of ours.
            let is_started = said.last().is_some_and(|it| it == ssh::STARTS);
            if is_started && line.is_empty() {
                return Ok(());
            }
            let line = String::from_utf8_lossy(&line).into_owned();
            if line == ssh::LACKS {
                let sent = self.send(|input| input.write_all(&executable.bytes));
                if sent.is_err() {
                    return Err(said);
                }
                deadline = Instant::now() + PATIENCE;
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
        held(&self.input).take();
        let end = Instant::now() + FAREWELL;
        while Instant::now() < end && matches!(self.ssh.try_wait(), Ok(None)) {
            thread::sleep(Duration::from_millis(5));
        }
        // It has ended, or is stuck: there is nothing to be lost.
        let _ = self.ssh.kill();
        let _ = self.ssh.wait();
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
            let _ = self.ssh.kill();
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

fn read_lines(mut input: impl BufRead, sender: &Sender<Vec<u8>>) {
    loop {
        let mut line = Vec::new();
        match input.read_until(b'\n', &mut line) {
            Ok(1..) if line.last() == Some(&b'\n') => line.pop(),
            _ => return,
        };
        if sender.send(line).is_err() {
            return;
        }
    }
}

fn listen_to_complaints(mut stderr: impl Read, complaints: &Mutex<Vec<u8>>) {
    let mut chunk = [0; 4096];
    while let Ok(read @ 1..) = stderr.read(&mut chunk) {
        let mut kept = held(complaints);
        kept.extend_from_slice(&chunk[..read]);
        let surplus = kept.len().saturating_sub(MOST_COMPLAINT);
        kept.drain(..surplus);
    }
}
