//! A user's machine, on which tests run `gatehouse`.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::{Broker, PASSWORD, until};
use crate::folder::{self, Folder};
use crate::process::Process;
use crate::program;
use crate::tool::{Output, Tool};

/// A home directory, and a `PATH` with `gatehouse`.
#[derive(Debug)]
pub struct Machine(Folder);

impl Machine {
    /// A machine with the broker's CA in `ca.pem`.
    #[must_use]
    pub fn new(broker: &Broker) -> Self {
        let home = Folder::new("home").expect("TMPDIR is writable");
        folder::write(&home.path().join("ca.pem"), broker.ca.pem()).expect("it is writable");
        Self(home)
    }

    /// A machine that is logged in to the account `acme`.
    #[must_use]
    pub fn logged_in(broker: &Broker) -> Self {
        let machine = Self::new(broker);
        machine.ok(&format!(
            "echo {PASSWORD} | gatehouse login {} --ca ca.pem --account acme --password-stdin",
            broker.address()
        ));
        machine
    }

    /// Its home directory.
    #[must_use]
    pub fn home(&self) -> &Path {
        self.0.path()
    }

    /// The arguments of `env` for a script.
    fn line(&self, script: &str) -> [String; 6] {
        let binary = program::binary("gatehouse").expect("./x test builds it");
        let (home, path) = (
            self.0.path().display(),
            binary.parent().expect("it is in a directory").display(),
        );
        [
            "-i",
            &format!("HOME={home}"),
            &format!("PATH={home}:{path}:/usr/bin"),
            "sh",
            "-ec",
            &format!("cd; {script}"),
        ]
        .map(str::to_owned)
    }

    /// Runs a shell script in the home directory.
    #[must_use]
    pub fn run(&self, script: &str) -> Output {
        Tool::new("env")
            .args(self.line(script))
            .input("")
            .run()
            .expect("it exits")
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        let output = self.run(script);
        assert!(output.status.success(), "{script}: {output:?}");
        output.stdout
    }

    /// Runs a script that must fail with this message.
    #[track_caller]
    pub fn fails(&self, script: &str, message: &str) {
        let output = self.run(script);
        assert!(
            !output.status.success()
                && format!("{}{}", output.stdout, output.stderr).contains(message),
            "{script}: {output:?}"
        );
    }

    /// Runs a command with `--json`.
    #[must_use]
    #[track_caller]
    pub fn json(&self, script: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{script} --json"))).expect("it prints JSON")
    }

    /// Starts a script, and waits until it prints a text.
    #[must_use]
    pub fn start(&self, script: &str, text: &str) -> Process {
        let mut command = Command::new("env");
        command.args(self.line(script));
        let _ = fs::remove_file(self.0.path().join("gatehouse.log"));
        let mut process =
            Process::start("gatehouse", command, None, self.0.path()).expect("it starts");
        until(text, || {
            let has_ended = process.ended().is_some();
            assert!(
                process.log().contains(text) || !has_ended,
                "{}",
                process.log()
            );
            process.log().contains(text).then_some(())
        });
        process
    }

    /// Its `~/.kube/config`.
    #[must_use]
    pub fn kubeconfig(&self) -> Value {
        config::document::parse(&self.ok("cat .kube/config"))
            .root
            .expect("it is YAML")
            .to_json()
    }
}
