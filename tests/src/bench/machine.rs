//! Where a run took place.

use std::fs;
use std::process::Command;

use serde::{Deserialize, Serialize};

/// Date and machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// UTC, to the minute.
    pub date: String,
    /// The CPU model.
    pub processor: String,
    /// Logical CPUs.
    pub cores: usize,
    /// Its release.
    pub kernel: String,
    /// The total, with its unit.
    pub memory: String,
    /// Commit that was measured, `-dirty` with uncommitted changes.
    pub commit: String,
    /// Load of the machine, from everybody, when the run began (1, 5, 15 minutes).
    pub load_average: String,
}

impl Machine {
    /// Reads it off this machine; what cannot be read is called unknown.
    pub fn look() -> Self {
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let load: Vec<&str> = load.split_whitespace().take(3).collect();
        Machine {
            date: line(Command::new("date").args(["-u", "+%Y-%m-%d %H:%M UTC"])),
            processor: field(&cpuinfo, "model name"),
            cores: cpuinfo
                .lines()
                .filter(|line| line.starts_with("processor"))
                .count(),
            kernel: line(Command::new("uname").arg("-r")),
            memory: field(&meminfo, "MemTotal"),
            commit: line(Command::new("git").args(["describe", "--always", "--dirty"])),
            load_average: load.join(" "),
        }
    }

    /// The table at the head of a page: this machine, then whatever else took part.
    pub fn table(&self, others: &[(&str, &str)]) -> String {
        let processor = format!("{}, {} cores", self.processor, self.cores);
        let own = [
            ("Date", &*self.date),
            ("Commit", &self.commit),
            ("Processor", &processor),
            ("Memory", &self.memory),
            ("Kernel", &self.kernel),
            ("Load average at the start", &self.load_average),
        ];
        let rows = own.iter().chain(others);
        let rows: String = rows
            .map(|(name, value)| format!("| {name} | {value} |\n"))
            .collect();
        format!("| | |\n|---|---|\n{rows}")
    }
}

fn field(text: &str, name: &str) -> String {
    let value = text.lines().filter_map(|line| line.split_once(':'));
    let mut value = value.filter(|(key, _)| key.trim() == name);
    value.next().map_or_else(
        || "unknown".to_owned(),
        |(_, value)| value.trim().to_owned(),
    )
}

fn line(command: &mut Command) -> String {
    let output = command
        .output()
        .ok()
        .filter(|output| output.status.success());
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.filter(|text| !text.is_empty())
        .unwrap_or_else(|| "unknown".to_owned())
}
