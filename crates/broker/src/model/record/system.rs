//! A host's operating system.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A tenant is root on its workers, and chooses what they report.
const MAX_CHARS: usize = 64;

/// What a host reports of its operating system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct System {
    /// The distribution and its release.
    pub name: String,
    /// The running kernel's release.
    pub kernel: String,
    /// Whether an update waits for a reboot.
    pub needs_reboot: bool,
}

impl System {
    /// Shortens the texts and makes them printable.
    #[must_use]
    pub fn new(name: &str, kernel: &str, needs_reboot: bool) -> Self {
        let [name, kernel] = [name, kernel]
            .map(|it| daemon::output::printable(&String::from_iter(it.chars().take(MAX_CHARS))));
        Self {
            name,
            kernel,
            needs_reboot,
        }
    }
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reboot = if self.needs_reboot {
            ", needs a reboot"
        } else {
            ""
        };
        write!(f, "{}, Linux {}{reboot}", self.name, self.kernel)
    }
}
