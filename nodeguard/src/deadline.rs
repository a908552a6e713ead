//! When a pending change is rolled back. The deadline outlives the daemon, but not a reboot.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use nix::time::{ClockId, clock_gettime};

/// The file in the runtime directory.
const FILE: &str = "confirm-by";

/// A time since boot, which setting the clock does not move. The default has passed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Deadline(Duration);

impl Deadline {
    /// The deadline that is this far away.
    #[must_use]
    pub fn after(timeout: Duration) -> Self {
        Self(uptime() + timeout)
    }

    /// The saved deadline. One that is missing, unreadable or from another boot has passed.
    #[must_use]
    pub fn load(runtime: &Path) -> Self {
        let text = fs::read_to_string(runtime.join(FILE)).unwrap_or_default();
        let millis = text.strip_prefix(&boot_id()).and_then(|it| it.parse().ok());
        Self(Duration::from_millis(millis.unwrap_or(0)))
    }

    /// Saves it for the next daemon.
    ///
    /// # Errors
    /// If the directory is not writable.
    pub fn save(self, runtime: &Path) -> io::Result<()> {
        fs::write(
            runtime.join(FILE),
            format!("{}{}", boot_id(), self.0.as_millis()),
        )
    }

    /// Whether the time is up.
    #[must_use]
    pub fn has_passed(self) -> bool {
        uptime() >= self.0
    }
}

fn uptime() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME)
        .expect("Linux has this clock")
        .into()
}

fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}
