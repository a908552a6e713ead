//! The host's lock: whoever changes it holds this, and is heard of every few seconds.
//!
//! A holder that died, or that nobody hears any more, holds it no longer: it can be taken over without a hand.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use super::tree::{Nature, Tree};
use crate::facts::LockFact;
use crate::layout;
use crate::protocol::{HEARTBEAT, HolderKind, Peer};

/// A holder that is silent for so long has lost it.
const EXPIRY: Duration = Duration::from_secs(30);
/// How soon others learn that a holder has hung up. Whoever types the command again is not refused for it, then.
const LOOK: Duration = Duration::from_millis(200);

/// What the file says. Times are milliseconds since the boot, which no clock change touches; the file ends with the boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Holding {
    holder: String,
    /// An agent of 0.3.0 writes none.
    kind: Option<HolderKind>,
    command: String,
    /// The agent of whoever holds it, and when that process was started: pids are used again.
    agent: (u32, u64),
    taken: u64,
    heard: u64,
    /// Its connection has ended, and what was begun comes to an end: soon the lock is free.
    leaves: bool,
}

impl Holding {
    /// Takes the lock, unless this other one has it.
    fn claim(&self, tree: &Tree, force: bool) -> Result<Option<Self>> {
        let _guard = guard(tree)?;
        let other = read(tree)?.filter(|it| !fact(it).expired && !force);
        if other.is_none() {
            write(tree, self)?;
        }
        Ok(other)
    }

    /// Says whether it was still held.
    fn renew(&self, tree: &Tree) -> Result<bool> {
        let _guard = guard(tree)?;
        let is_held = read(tree)?.is_some_and(|it| is_same(&it, self));
        if is_held {
            write(tree, self)?;
        }
        Ok(is_held)
    }
}

/// Somebody else has the lock.
#[derive(Debug, thiserror::Error)]
#[error("{} holds the lock for `{}` (acquired {} s ago, last heartbeat {} s ago)", .0.holder, .0.command, .0.age_seconds, .0.silent_seconds)]
pub(super) struct Held(LockFact, Option<HolderKind>);

impl Held {
    pub(super) fn kind(&self) -> Option<HolderKind> {
        self.1
    }
}

/// The lock, held. Dropping it gives it back.
#[derive(Debug)]
pub(crate) struct Lock {
    tree: Tree,
    own: Holding,
    lost: Arc<AtomicBool>,
    renewer: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Lock {
    /// Takes it, and renews it for as long as the other side is heard. Waits for a holder that has hung up; `waits` gets
    /// who that is, every now and then.
    ///
    /// # Errors
    /// If somebody else holds it, with who and what for.
    pub(crate) fn take(
        tree: &Tree,
        holder: String,
        kind: HolderKind,
        command: String,
        force: bool,
        peer: Arc<Peer>,
        mut waits: impl FnMut(&str),
    ) -> Result<Self> {
        let mut own = Holding {
            holder,
            kind: Some(kind),
            command,
            agent: own_process(),
            taken: now(),
            heard: now(),
            leaves: false,
        };
        while let Some(other) = own.claim(tree, force)? {
            if !other.leaves {
                bail!(Held(fact(&other), other.kind));
            }
            waits(&other.holder);
            thread::sleep(LOOK);
            (own.taken, own.heard) = (now(), now());
        }
        let lost = Arc::new(AtomicBool::new(false));
        let (stop, stopped) = channel();
        let renewing = (tree.clone(), own.clone(), Arc::clone(&lost));
        let thread = thread::spawn(move || {
            let (tree, mut own, lost) = renewing;
            let mut renewed = Instant::now();
            while stopped.recv_timeout(LOOK) == Err(RecvTimeoutError::Timeout) {
                let leaves = peer.is_gone();
                if leaves == own.leaves && renewed.elapsed() < HEARTBEAT {
                    continue;
                }
                let silence = u64::try_from(peer.silence().as_millis()).unwrap_or(u64::MAX);
                (own.heard, own.leaves) = (now().saturating_sub(silence), leaves);
                renewed = Instant::now();
                // One that cannot be renewed expires, which the next attempt then finds out.
                if let Ok(false) = own.renew(&tree) {
                    lost.store(true, Ordering::Relaxed);
                    return;
                }
            }
        });
        Ok(Self {
            tree: tree.clone(),
            own,
            lost,
            renewer: Some((stop, thread)),
        })
    }

    /// Whether somebody else has taken it over, as far as it is known.
    pub(crate) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Relaxed)
    }

    /// Whether it is still held, by a look.
    pub(crate) fn check(&self) -> Result<()> {
        let found = read(&self.tree)?;
        if found.as_ref().is_some_and(|it| is_same(it, &self.own)) {
            return Ok(());
        }
        self.lost.store(true, Ordering::Relaxed);
        let by = found.map_or_else(|| "released by force".to_owned(), |it| it.holder);
        bail!("the lock was lost ({by}): no further changes are made");
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.renewer.take() {
            drop(stop);
            let _ = thread.join();
        }
        let give_back = || -> Result<()> {
            let _guard = guard(&self.tree)?;
            if read(&self.tree)?.is_some_and(|it| is_same(&it, &self.own)) {
                fs::remove_file(self.tree.at(&path())?)?;
            }
            // Others may have something in it.
            let _ = fs::remove_dir(self.tree.at(layout::RUNTIME)?);
            Ok(())
        };
        // Else it expires: this process ends soon.
        let _ = give_back();
    }
}

/// Who holds it.
pub(crate) fn look(tree: &Tree) -> Result<Option<LockFact>> {
    Ok(read(tree)?.map(|it| fact(&it)))
}

fn path() -> String {
    format!("{}/lock", layout::RUNTIME)
}

/// The lock's folder, locked itself for moments, so that a look and the change that follows from it are one. Ends with
/// the process at the latest.
fn guard(tree: &Tree) -> Result<File> {
    let place = tree.at(layout::RUNTIME)?;
    loop {
        tree.make_above(&path())?;
        let folder = match File::open(&place) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            result => result.context("open the lock directory")?,
        };
        folder.lock().context("lock the lock directory")?;
        // Whoever held it before may have removed it.
        let is_there = fs::metadata(&place).map(|it| it.ino());
        if is_there.is_ok_and(|it| folder.metadata().is_ok_and(|own| own.ino() == it)) {
            return Ok(folder);
        }
    }
}

fn read(tree: &Tree) -> Result<Option<Holding>> {
    match fs::read(tree.at(&path())?) {
        Ok(text) => Ok(serde_json::from_slice(&text).ok()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).context("read the lock"),
    }
}

fn write(tree: &Tree, holding: &Holding) -> Result<()> {
    let nature = Nature {
        mode: 0o644,
        owner: None,
    };
    tree.write(&path(), &serde_json::to_vec(holding)?, nature)
}

fn is_same(one: &Holding, other: &Holding) -> bool {
    (one.agent, one.taken) == (other.agent, other.taken)
}

fn fact(holding: &Holding) -> LockFact {
    let now = now();
    let silent = now.saturating_sub(holding.heard);
    let is_alive = started(holding.agent.0) == Some(holding.agent.1);
    LockFact {
        holder: holding.holder.clone(),
        command: holding.command.clone(),
        age_seconds: now.saturating_sub(holding.taken) / 1000,
        silent_seconds: silent / 1000,
        expired: !is_alive || Duration::from_millis(silent) > EXPIRY,
    }
}

fn now() -> u64 {
    let time = clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Into::into);
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn own_process() -> (u32, u64) {
    let pid = std::process::id();
    (pid, started(pid).unwrap_or_default())
}

/// When a process was started, in the kernel's ticks.
fn started(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name may hold anything, brackets and spaces, too. The 22nd field is the 20th after it.
    stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(tree: &Tree, holder: &str, force: bool) -> Result<Lock> {
        Lock::take(
            tree,
            holder.into(),
            HolderKind::Broker,
            "apply".into(),
            force,
            Peer::new(),
            |_| {},
        )
    }

    #[test]
    fn one_at_a_time_and_whoever_lost_it_knows() {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        assert!(look(&tree).unwrap().is_none());
        let first = take(&tree, "ann", false).unwrap();
        let fact = look(&tree).unwrap().unwrap();
        assert_eq!((&*fact.holder, fact.expired), ("ann", false));
        let refused = take(&tree, "bob", false).unwrap_err().to_string();
        assert!(
            refused.contains("ann holds the lock for `apply`"),
            "{refused}"
        );
        // Another moment: it is how two of one process are told apart.
        thread::sleep(Duration::from_millis(2));
        let second = take(&tree, "bob", true).unwrap();
        let lost = first.check().unwrap_err().to_string();
        assert!(lost.contains("bob") && first.is_lost(), "{lost}");
        drop(first);
        second.check().unwrap();
        drop(second);
        assert!(look(&tree).unwrap().is_none());
        assert!(!tree.at(layout::RUNTIME).unwrap().exists());
    }

    #[test]
    fn a_refusal_has_the_kind_of_the_holder_if_the_file_has_one() {
        let directory = tempfile::tempdir().unwrap();
        let tree = Tree::new(directory.path());
        let lock = take(&tree, "ann", false).unwrap();
        let refused = || take(&tree, "bob", false).unwrap_err().downcast::<Held>();
        assert_eq!(refused().unwrap().kind(), Some(HolderKind::Broker));
        let mut older = serde_json::to_value(read(&tree).unwrap()).unwrap();
        older.as_object_mut().unwrap().remove("kind").unwrap();
        // Its renewal would write the kind again.
        drop(lock);
        tree.make_above(&path()).unwrap();
        fs::write(tree.at(&path()).unwrap(), older.to_string()).unwrap();
        assert_eq!(refused().unwrap().kind(), None);
    }

    #[test]
    fn the_lock_of_a_dead_or_silent_holder_can_be_taken() {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        let alive = Holding {
            holder: "ann".into(),
            kind: None,
            command: "apply".into(),
            agent: own_process(),
            taken: now(),
            heard: now(),
            leaves: false,
        };
        // Its pid is another process' by now.
        let dead = Holding {
            agent: (alive.agent.0, alive.agent.1 + 1),
            ..alive.clone()
        };
        let silent = Holding {
            heard: now().saturating_sub(31_000),
            ..alive.clone()
        };
        for (holding, expired) in [(alive, false), (dead, true), (silent, true)] {
            write(&tree, &holding).unwrap();
            assert_eq!(look(&tree).unwrap().unwrap().expired, expired);
            assert_eq!(take(&tree, "bob", false).is_ok(), expired);
        }
    }

    #[test]
    fn a_renewal_lasts_as_long_as_the_lock_is_ones_own() {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        let lock = take(&tree, "ann", false).unwrap();
        let later = Holding {
            heard: lock.own.heard + 7,
            ..lock.own.clone()
        };
        assert!(later.renew(&tree).unwrap());
        assert_eq!(read(&tree).unwrap().unwrap(), later);
        fs::remove_file(tree.at(&path()).unwrap()).unwrap();
        assert!(!lock.own.renew(&tree).unwrap());
        assert!(lock.check().is_err());
    }

    #[test]
    fn whoever_hung_up_is_waited_for_and_not_in_the_way() {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree::new(folder.path());
        let peer = Peer::new();
        let own = Arc::clone(&peer);
        let kind = HolderKind::Operator;
        let first = Lock::take(
            &tree,
            "ann".into(),
            kind,
            "apply".into(),
            false,
            own,
            |_| {},
        );
        let mut first = Some(first.unwrap());
        peer.leave();
        let end = Instant::now() + Duration::from_secs(20);
        while !read(&tree).unwrap().unwrap().leaves {
            assert!(Instant::now() < end, "nobody learns of it");
            thread::sleep(Duration::from_millis(10));
        }
        let mut waited_for = Vec::new();
        let waits = |holder: &str| {
            waited_for.push(holder.to_owned());
            // What it had begun has come to its end.
            first = None;
        };
        Lock::take(
            &tree,
            "bob".into(),
            kind,
            "apply".into(),
            false,
            Peer::new(),
            waits,
        )
        .unwrap();
        assert_eq!(waited_for, ["ann"]);
    }
}
