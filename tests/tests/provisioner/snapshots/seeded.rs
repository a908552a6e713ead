//! Seeded mixes of writes, discards, growth, moves, killed agents, dropped tracking events and power cuts. Every restored point
//! must equal the image as it was when frozen. `GATEHOUSE_SEED=N ./x test provisioner snapshots::seeded` runs another mix.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use aya::maps::{Array, Map, MapData};
use fastrand::Rng;
use serde_json::json;

use super::assert_same;
use super::worker::{self, MOUNT, Stream, VOLUME, Worker, shell};

const OWNER: &str = "backup";
const FILES: u32 = 6;
const FILE_BYTES: u64 = 2 << 20;

type Operation = fn(&mut Run);

/// Each runs this often in a mix, and is followed by a point or by the next one.
const OPERATIONS: [(&str, usize, Operation); 9] = [
    ("write", 2, |run| write(&mut run.rng, 50)),
    ("discard", 2, Run::discard),
    ("grow offline", 1, Run::grow_offline),
    ("grow online", 1, Run::grow_online),
    ("move", 1, Run::move_volume),
    ("kill the agent", 3, Run::kill_agent),
    ("drop events", 2, |run| {
        run.unseen(|run| write(&mut run.rng, 20))
    }),
    (
        "drop events during a capture",
        1,
        Run::drop_events_during_capture,
    ),
    ("cut the power", 2, Run::cut_power),
];

struct Run {
    worker: Worker,
    rng: Rng,
    chain: Vec<Stream>,
    /// The length of the chain up to its last anchor.
    anchors: usize,
    increments: usize,
    history: Vec<String>,
}

#[test]
fn every_point_equals_the_frozen_image() {
    let seeds = match std::env::var("GATEHOUSE_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => vec![1, 2],
    };
    for seed in seeds {
        let mut run = Run {
            worker: Worker::start(32),
            rng: Rng::with_seed(seed),
            chain: Vec::new(),
            anchors: 0,
            increments: 0,
            history: vec![format!("seed {seed}")],
        };
        let mut mix = Vec::from_iter(OPERATIONS.iter().flat_map(|it| vec![it; it.1]));
        run.rng.shuffle(&mut mix);
        run.point();
        for (name, _, operation) in mix {
            run.history.push((*name).to_owned());
            operation(&mut run);
            // Any other operation could hide dropped events, by making the next point compare everything.
            if name.starts_with("drop") || run.rng.u8(..4) > 0 {
                run.point();
            }
        }
        run.point();
        assert!(run.increments >= 5, "{:?}", run.history);
    }
}

impl Run {
    /// Takes a point while a pod writes, and restores it.
    fn point(&mut self) {
        let mut is_anchor = self.rng.u8(..4) == 0;
        let anchor = self.chain[..self.anchors].last().cloned();
        if is_anchor {
            self.chain.truncate(self.anchors);
        }
        let has_draft = self.rng.u8(..4) == 0;
        let draft = has_draft.then(|| json!({"draft": {"bytes": 1 << 30}}));
        for goal in draft.into_iter().chain([json!("exact")]) {
            let parent = self.chain.last().map(Stream::name);
            let keep = Vec::from_iter(anchor.iter().map(Stream::name));
            let job = self.worker.capture_job(OWNER, parent, &keep, goal);
            let link = writing(self.rng.fork(), || self.worker.capture(&job).unwrap());
            assert_eq!(link.captured["tracking_error"], json!(null));
            assert_eq!(link.captured["unmarked_changes"], 0, "{:?}", self.history);
            if link.is_incremental() {
                self.increments += 1;
            } else {
                (self.chain, is_anchor) = (Vec::new(), true);
            }
            self.chain.push(link);
        }
        if is_anchor {
            self.anchors = self.chain.len();
        }
        self.history.push(format!("point {}", self.chain.len()));
        let restored = self.worker.restore(&self.chain);
        assert_same(&restored, &self.worker.frozen(), &self.history);
    }

    fn discard(&mut self) {
        let file = self.rng.u32(..FILES);
        shell(&format!(
            "rm -f {MOUNT}/{file}; sync -f {MOUNT}; fstrim {MOUNT}"
        ));
    }

    fn grow_offline(&mut self) {
        let image = self.worker.image();
        shell(&format!("umount {MOUNT}; truncate -s +4M {image}"));
        self.worker.mount_volume();
    }

    /// The device grows under its file system, which follows at its next mount.
    fn grow_online(&mut self) {
        let image = self.worker.image();
        shell(&format!(
            "truncate -s +1M {image}; losetup --set-capacity $(findmnt -no SOURCE {MOUNT})"
        ));
    }

    /// In parts, of which some are interrupted on their way, or by a power cut.
    fn move_volume(&mut self) {
        let target = (VOLUME, self.worker.copy + 1);
        let (mut received, mut faults) = (None::<String>, 3);
        loop {
            let goal = json!({"draft": {"bytes": self.rng.u64(1 << 20..6 << 20)}});
            let job = self
                .worker
                .capture_job("move", received.as_deref(), &[], goal);
            let mut part = writing(self.rng.fork(), || self.worker.capture(&job).unwrap());
            if part.is_incremental() && faults > 0 && self.rng.bool() {
                faults -= 1;
                part.data.truncate(self.rng.usize(..part.data.len() - 1));
                let cut = self.worker.receive(target, received.as_deref(), &part);
                assert!(cut.is_err());
                if self.rng.bool() {
                    self.worker.cut_power();
                }
                continue;
            }
            self.worker
                .receive(target, received.as_deref(), &part)
                .unwrap();
            received = Some(part.name().to_owned());
            if part.captured["is_partial"] == false {
                break;
            }
        }
        write(&mut self.rng, 20);
        let mut job = self
            .worker
            .capture_job("move", received.as_deref(), &[], json!("exact"));
        job["capture"]["is_stopped"] = true.into();
        let last = self.worker.capture(&job).unwrap();
        assert!(last.is_incremental());
        let copy = self
            .worker
            .receive(target, received.as_deref(), &last)
            .unwrap();
        assert_same(
            &fs::read(copy).unwrap(),
            &self.worker.frozen(),
            &self.history,
        );
        let old = json!({"volume": VOLUME, "store": {"image": self.worker.copy}});
        let delete = json!({"delete-copy": [old, {"verified-copy": "moved-volume"}]});
        worker::run(&delete, &[]).unwrap();
        self.worker.copy += 1;
        self.worker.mount_volume();
    }

    /// At any moment of a capture, or while it sends a draft.
    fn kill_agent(&mut self) {
        write(&mut self.rng, 50);
        let is_draft = self.rng.bool();
        let goal = match is_draft {
            true => json!({"draft": {"bytes": 1 << 30}}),
            false => json!("exact"),
        };
        let names = Vec::from_iter(self.chain.iter().map(Stream::name));
        let job = self
            .worker
            .capture_job(OWNER, names.last().copied(), &names, goal);
        let mut agent = worker::spawn(&job);
        if is_draft {
            let output = agent.stdout.as_mut().unwrap();
            output.read_exact(&mut [0; 4096]).unwrap();
        } else {
            thread::sleep(Duration::from_millis(self.rng.u64(..120)));
        }
        agent.kill().unwrap();
        // The shell that thaws the volume has its pipes too.
        agent.wait_with_output().unwrap();
    }

    /// Leaves the trackers as if the kernel had skipped them during `action`.
    fn unseen(&mut self, action: impl FnOnce(&mut Self)) {
        shell(&format!("sync -f {MOUNT}"));
        let open = |pins: &std::path::PathBuf| {
            let map = Map::Array(MapData::from_pin(pins.join("marks")).unwrap());
            let map = Array::<_, u64>::try_from(map).unwrap();
            (Vec::from_iter(map.iter().flatten()), map)
        };
        let saved = Vec::from_iter(worker::trackers(OWNER).iter().map(open));
        action(self);
        shell(&format!("sync -f {MOUNT}"));
        for (words, mut map) in saved {
            for (index, word) in (0..).zip(words) {
                map.set(index, &word, 0).unwrap();
            }
        }
    }

    /// After the capture has found its tracker in order, and before it freezes the volume.
    fn drop_events_during_capture(&mut self) {
        self.point();
        let [original, hold] = ["/usr/local/sbin/fsfreeze", "/var/lib/hold"];
        let script = fs::read_to_string(original).unwrap();
        let wait =
            format!("\n[ $1 = --unfreeze ] || [ ! -p {hold} ] || {{ cat {hold}; rm {hold}; }}\n");
        fs::write(original, script.replacen('\n', &wait, 1)).unwrap();
        shell(&format!("mkfifo {hold}"));
        let names = Vec::from_iter(self.chain.iter().map(Stream::name));
        let job = self
            .worker
            .capture_job(OWNER, names.last().copied(), &names, json!("exact"));
        let capture = thread::spawn(move || worker::run(&job, &[]).unwrap());
        let release = File::options().write(true).open(hold).unwrap();
        self.unseen(|run| write(&mut run.rng, 20));
        drop(release);
        let (captured, data) = capture.join().unwrap();
        fs::write(original, script).unwrap();
        let captured = captured[0].clone();
        self.chain.push(Stream { captured, data });
        let restored = self.worker.restore(&self.chain);
        assert_same(&restored, &self.worker.frozen(), &self.history);
    }

    /// What a pod has synced survives it.
    fn cut_power(&mut self) {
        write(&mut self.rng, 20);
        let word = self.rng.u64(..).to_string().repeat(1000);
        let path = format!("{MOUNT}/synced-{}", self.history.len());
        fs::write(&path, &word).unwrap();
        File::open(&path).unwrap().sync_data().unwrap();
        self.worker.cut_power();
        assert!(
            fs::read_to_string(&path).unwrap() == word,
            "{:?}",
            self.history
        );
    }
}

/// Writes random data, zeros, and data that a block may have had before.
fn write(rng: &mut Rng, count: usize) {
    for _ in 0..count {
        let path = format!("{MOUNT}/{}", rng.u32(..FILES));
        let mut options = File::options();
        let file = options.write(true).create(true).open(path).unwrap();
        let mut data = vec![rng.u8(..3); rng.usize(1..100_000)];
        if rng.bool() {
            rng.fill(&mut data);
        }
        file.write_all_at(&data, rng.u64(..FILE_BYTES)).unwrap();
        if rng.u8(..4) == 0 {
            file.sync_data().unwrap();
        }
    }
}

/// Runs `action` while another thread writes.
fn writing<T>(mut rng: Rng, action: impl FnOnce() -> T) -> T {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                write(&mut rng, 1);
                thread::sleep(Duration::from_millis(3));
            }
        });
        let _stop = Stop(&is_done);
        action()
    })
}
