//! A seeded simulation of several brokers that elect a leader and copy its backups.
//!
//! The real election, leader, follower and request dispatch run on real directories, with the clock, the random numbers and the
//! history of a `World`. The store (`etcd`), the `network`, the renewal of leases and the tasks that take backups (`process`) are
//! models. Each thread of a broker is a future, which the `scheduler` can suspend before and after every call to the store or to
//! another broker. Meanwhile `faults` strike, and `rules` compares the store with the disks. When the faults stop, a broker must
//! lead, all damage must be repaired and all copies must become equal. The `drills` follow.

mod drills;
mod etcd;
mod faults;
mod files;
mod network;
mod process;
mod rules;
mod scheduler;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tempfile::TempDir;

use self::etcd::MemoryStore;
use self::files::BackupPart;
use self::process::Process;
use self::scheduler::Scheduler;
use super::world::{MINUTE, START, World};
use crate::model::clock::Millis;
use crate::storage::backups;
use crate::storage::database::keys;

const SECOND: Millis = 1000;
const FAULTS_FOR: Millis = 5 * MINUTE;
/// A follower learns of deleted backups only in its next full pass, after up to ten minutes.
const CONVERGES_WITHIN: Millis = 30 * MINUTE;
/// How many clusters are backed up concurrently.
const CLUSTERS: usize = 2;
const DISK_WORKS: &str = "the simulation's temporary directory is usable";

/// Runs these seeds, and returns how often each notable thing happened.
///
/// # Errors
/// The first seed that breaks a rule, with its history.
pub fn run(seeds: Range<u64>) -> Result<BTreeMap<&'static str, u64>, String> {
    super::run_seeds(seeds, simulate)
}

pub(super) fn simulate(world: World) -> World {
    let group = BrokerGroup::new(world);
    group.install();
    while group.time() < START + FAULTS_FOR && !group.has_failed() {
        group.run_for(group.below(20 * SECOND));
        group.strike();
    }
    group.stop_faults();
    group.upgrade();
    let deadline = group.time() + CONVERGES_WITHIN;
    while !group.has_failed() {
        group.run_for(2 * MINUTE);
        match group.divergence() {
            None => break,
            Some(what) if group.time() > deadline => {
                group.world().violate(&format!("no convergence: {what}"))
            }
            Some(_) => group.promote_if_copies_are_lost(),
        }
    }
    group.restore_from_damaged_disk();
    group.fill_disks();
    group.scheduler.clear();
    group.world().clone()
}

/// The brokers' hosts and their store.
struct BrokerGroup {
    world: RefCell<World>,
    scheduler: Scheduler,
    store: RefCell<MemoryStore>,
    hosts: RefCell<Vec<BrokerHost>>,
    /// The names of the clusters that are backed up. A purged cluster is replaced by a new one.
    clusters: RefCell<[String; CLUSTERS]>,
    /// Whether the store, a disk or a broker's role may have changed since the rules were last checked.
    needs_check: Cell<bool>,
    /// The IDs of the brokers that the operator has tried to promote.
    promotion_requests: RefCell<BTreeSet<String>>,
    /// The directories of clusters that the rules have found on any host.
    seen_directories: RefCell<BTreeSet<OsString>>,
    /// The recorded files that the rules have found intact, with the IDs of their hosts.
    intact_copies: RefCell<BTreeSet<(String, BackupPart)>>,
    /// The clusters whose files a disk has damaged.
    damaged_clusters: RefCell<BTreeSet<String>>,
    /// Whether the first host still runs 0.3.0. The model of that version leads without manifests, and never follows.
    has_old_broker: Cell<bool>,
    last_number: Cell<u64>,
    /// The `Instant` that stands for the start of the simulation.
    epoch: Instant,
    disks: TempDir,
}

struct BrokerHost {
    /// The ID of its backup directory.
    id: String,
    directory: PathBuf,
    process: Option<Rc<Process>>,
}

impl BrokerGroup {
    fn new(world: World) -> Rc<Self> {
        // A follower flushes its whole file system after each copy, which is fast only in memory.
        let disks = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        Rc::new(Self {
            world: RefCell::new(world),
            scheduler: Scheduler::default(),
            store: RefCell::default(),
            hosts: RefCell::default(),
            clusters: RefCell::default(),
            needs_check: Cell::default(),
            promotion_requests: RefCell::default(),
            seen_directories: RefCell::default(),
            intact_copies: RefCell::default(),
            damaged_clusters: RefCell::default(),
            has_old_broker: Cell::default(),
            last_number: Cell::default(),
            epoch: Instant::now(),
            disks: disks.expect(DISK_WORKS),
        })
    }

    /// Starts two to four brokers. In half of the seeds, the first one has already taken a backup without replication, and
    /// in half of those it runs 0.3.0 until it restarts.
    fn install(self: &Rc<Self>) {
        self.clusters
            .replace(std::array::from_fn(|_| self.order_cluster()));
        let count = [2, 3, 3, 4][self.below(4) as usize];
        self.hosts
            .replace((0..count).map(|index| self.new_host(index)).collect());
        if self.below(2) == 0 {
            self.migrate();
            self.has_old_broker.set(self.below(2) == 0);
        }
        self.select_faults();
        (0..count).for_each(|index| self.start_after(index, self.below(5 * SECOND)));
    }

    fn new_host(&self, index: usize) -> BrokerHost {
        let id = format!("host{index}-disk{}", self.unique_number());
        let directory = self.disks.path().join(&id);
        backups::create_directory(&directory).expect(DISK_WORKS);
        BrokerHost {
            id,
            directory,
            process: None,
        }
    }

    /// Records a new cluster, and returns its name.
    fn order_cluster(&self) -> String {
        let name = format!("k{:09}", self.unique_number());
        let record = store::Put {
            key: keys::cluster(&name),
            value: "".into(),
            lease: None,
        };
        self.store.borrow_mut().apply(&store::Transaction {
            puts: vec![record],
            ..Default::default()
        });
        name
    }

    fn unique_number(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get()
    }

    fn processes(&self) -> Vec<Rc<Process>> {
        self.hosts
            .borrow()
            .iter()
            .filter_map(|host| host.process.clone())
            .collect()
    }

    fn world(&self) -> RefMut<'_, World> {
        self.world.borrow_mut()
    }

    fn time(&self) -> Millis {
        self.world().time
    }

    fn file_time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.time())
    }

    fn below(&self, limit: u64) -> u64 {
        self.world().below(limit)
    }

    fn has_failed(&self) -> bool {
        self.world().violation.is_some()
    }

    /// Counts an event, and adds it to the history.
    fn report(&self, subject: &str, event: &'static str) {
        self.world().count(event);
        self.world().note(&format!("{subject}: {event}"));
    }
}
