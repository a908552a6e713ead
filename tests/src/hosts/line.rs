//! A slow, distant or lossy network link. Not every kernel has netem, so threads carry the frames between two TAP devices.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::namespace::{Host, Namespace};

const DEFAULT_QUEUE: Duration = Duration::from_millis(200);

/// A link that carries frames until it is dropped.
#[derive(Debug)]
pub struct Line {
    /// Closing it stops the threads.
    running: Option<PipeWriter>,
    threads: Vec<JoinHandle<()>>,
}

/// How a [`Line`] behaves, in each direction.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The rate, including headers.
    pub kbit_per_second: u64,
    /// The round-trip time of the idle line. Timers add up to 2 ms.
    pub round_trip: Duration,
    /// A frame that would wait longer than this for its turn is dropped, as by a modem with a full buffer.
    pub queue: Duration,
    /// The fraction of frames that are lost, from 0 to 1.
    pub loss: f64,
    /// Selects the lost frames.
    pub seed: u64,
}

impl Shape {
    /// A line without loss, and with a queue of 200 ms.
    #[must_use]
    pub const fn new(kbit_per_second: u64, round_trip: Duration) -> Self {
        Self {
            kbit_per_second,
            round_trip,
            queue: DEFAULT_QUEUE,
            loss: 0.0,
            seed: 0,
        }
    }

    /// The same line with random loss.
    #[must_use]
    pub const fn lossy(self, loss: f64, seed: u64) -> Self {
        Self { loss, seed, ..self }
    }

    /// The same line with another queue.
    #[must_use]
    pub const fn with_queue(self, queue: Duration) -> Self {
        Self { queue, ..self }
    }

    /// Whether TCP's batches of up to 64 KiB pass whole. That saves most system calls, but is too coarse for slow or lossy lines.
    fn offloads_segmentation(self) -> bool {
        self.loss == 0.0 && self.kbit_per_second >= 100_000
    }
}

impl Line {
    /// Connects two namespaces. Each gets its address, and a route to the other's.
    ///
    /// # Errors
    /// Without root or `/dev/net/tun`.
    pub fn between(ends: [(&Namespace, IpAddr); 2], shape: Shape) -> Result<Self> {
        let end = |own: usize| -> Result<Tap> {
            let (namespace, address) = ends[own];
            let (address, peer) = (address.to_string(), ends[1 - own].1.to_string());
            let tap = Tap::new(namespace, shape)?;
            namespace.ip(&["address", "add", &address, "peer", &peer, "dev", &tap.name])?;
            Ok(tap)
        };
        Self::start(&end(0)?, &end(1)?, shape)
    }

    /// Puts a line between a host and its switch. The host keeps its `eth0` and addresses, and is disconnected when the line is dropped.
    ///
    /// # Errors
    /// Without root or `/dev/net/tun`.
    pub fn to(host: &Host, shape: Shape) -> Result<Self> {
        let switch = &host.switch;
        let (near, far) = (Tap::new(switch, shape)?, Tap::new(switch, shape)?);
        let bridge = format!("br-{}", far.name);
        switch.ip(&["link", "add", "name", &bridge, "up", "type", "bridge"])?;
        switch.ip(&["link", "set", &host.port, "master", &bridge])?;
        switch.ip(&["link", "set", &far.name, "master", &bridge])?;
        switch.ip(&["link", "set", &near.name, "master", "switch"])?;
        Self::start(&near, &far, shape)
    }

    fn start(a: &Tap, b: &Tap, shape: Shape) -> Result<Self> {
        let (stop, running) = io::pipe()?;
        let mut threads = Vec::new();
        for (from, to, seed) in [(a, b, shape.seed), (b, a, !shape.seed)] {
            let (from, to) = (from.file.try_clone()?, to.file.try_clone()?);
            let stop = stop.try_clone()?;
            let schedule = Schedule {
                shape,
                random: seed,
                busy_until: Instant::now(),
            };
            threads.push(std::thread::spawn(move || carry(from, to, &stop, schedule)));
        }
        Ok(Self {
            running: Some(running),
            threads,
        })
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.running = None;
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Decides when the frames of one direction arrive.
struct Schedule {
    shape: Shape,
    random: u64,
    busy_until: Instant,
}

impl Schedule {
    /// `None` if the frame is lost.
    fn arrival(&mut self, now: Instant, bytes: usize) -> Option<Instant> {
        // Knuth's MMIX generator.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005);
        self.random = self.random.wrapping_add(1_442_695_040_888_963_407);
        let is_lost = (self.random as f64) < self.shape.loss * u64::MAX as f64;
        if is_lost || self.busy_until > now + self.shape.queue {
            return None;
        }
        let sending = Duration::from_nanos(bytes as u64 * 8_000_000 / self.shape.kbit_per_second);
        self.busy_until = self.busy_until.max(now) + sending;
        Some(self.busy_until + self.shape.round_trip / 2)
    }
}

fn carry(mut from: File, mut to: File, stop: &PipeReader, mut schedule: Schedule) {
    let mut in_flight = VecDeque::<(Instant, Vec<u8>)>::new();
    let mut buffer = vec![0; 128 * 1024];
    loop {
        while let Ok(length) = from.read(&mut buffer) {
            if let Some(arrival) = schedule.arrival(Instant::now(), length) {
                in_flight.push_back((arrival, buffer[..length].to_vec()));
            }
        }
        let mut timeout = PollTimeout::NONE;
        while let Some((arrival, frame)) = in_flight.front() {
            if let Some(left) = arrival.checked_duration_since(Instant::now()) {
                // Rounded up to milliseconds, so that a fast line delivers in batches.
                timeout = PollTimeout::try_from(left.as_millis() + 1).unwrap_or(PollTimeout::MAX);
                break;
            }
            // A device that is down loses the frame.
            let _ = to.write_all(frame);
            in_flight.pop_front();
        }
        let mut events = [stop.as_fd(), from.as_fd()].map(|it| PollFd::new(it, PollFlags::POLLIN));
        if poll(&mut events, timeout).is_ok() && events[0].any() == Some(true) {
            return;
        }
    }
}

/// A TAP device, which exists as long as its file is open.
struct Tap {
    name: String,
    file: File,
}

impl Tap {
    fn new(namespace: &Namespace, shape: Shape) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("line{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let file = namespace.run(|| open_tap(&name, shape));
        let file = file.context("create a TAP device with /dev/net/tun")?;
        // The long queue holds the frames while our thread waits for a core.
        namespace.ip(&["link", "set", &name, "txqueuelen", "10000", "up"])?;
        Ok(Self { name, file })
    }
}

#[allow(unsafe_code)]
fn open_tap(name: &str, shape: Shape) -> io::Result<File> {
    let file = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    let flags = (libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as u16;
    let mut request = [0; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: TUNSETIFF reads and writes one `ifreq`, and `request` has that size.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) })?;
    let mut offloads = libc::c_ulong::from(libc::TUN_F_CSUM);
    if shape.offloads_segmentation() {
        offloads |= libc::c_ulong::from(libc::TUN_F_TSO4 | libc::TUN_F_TSO6);
    }
    // SAFETY: TUNSETOFFLOAD takes its argument by value.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETOFFLOAD, offloads) })?;
    Ok(file)
}
