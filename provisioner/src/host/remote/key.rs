//! SSH key files: how one is made, and why ssh cannot use one. In batch mode, ssh skips most such keys with a vague message or none.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use config::pool::parse_host_key;
use daemon::files::read_with_mode;
use zeroize::Zeroizing;

/// Far more than an RSA key of 16384 bits.
const MAX_BYTES: u64 = 1 << 20;
/// The start of an OpenSSH key without a passphrase, in base64: the magic string and the cipher `none` (PROTOCOL.key).
const UNENCRYPTED: &str = "b3BlbnNzaC1rZXktdjEAAAAABG5vbm";

/// What is wrong with `ssh.key`.
#[derive(Debug)]
pub(crate) struct KeyProblem {
    pub(crate) message: String,
    /// Whether the file works if the SSH agent has its key.
    pub(crate) needs_agent: bool,
}

impl KeyProblem {
    pub(crate) fn of(file: &Path) -> Option<Self> {
        let problem = |what: &str, needs_agent| {
            Some(Self {
                message: format!("ssh.key: {} {what}", file.display()),
                needs_agent,
            })
        };
        let (bytes, mode) = match read_with_mode(file, MAX_BYTES) {
            Ok((bytes, mode)) => (Zeroizing::new(bytes), mode),
            Err(error) => return problem(&error.to_string(), false),
        };
        let text = str::from_utf8(&bytes).unwrap_or_default();
        let is_openssh = text.contains("BEGIN OPENSSH");
        // ssh checks the permissions of the user's own keys only.
        let is_own = file
            .metadata()
            .is_ok_and(|it| it.uid() == nix::unistd::getuid().as_raw());
        if parse_host_key(text).is_ok() {
            problem(
                "is a public key: use the private key, or load it with ssh-add",
                true,
            )
        } else if text.starts_with("PuTTY") {
            problem(
                "is a PuTTY key: convert it with puttygen -O private-openssh",
                false,
            )
        } else if !text.contains("PRIVATE KEY-----") {
            problem("is not a private key in OpenSSH or PEM format", false)
        } else if is_own && mode & 0o077 != 0 {
            problem(
                "has permissions that are too open: run chmod 600 on it",
                false,
            )
        } else if is_openssh && (!text.starts_with('-') || text.matches("KEY-----\n").count() < 2) {
            problem(
                "has an invalid format: save it with LF line endings, a final newline and no byte order mark",
                false,
            )
        } else if text.contains("ENCRYPTED") || is_openssh && !text.contains(UNENCRYPTED) {
            problem("has a passphrase: load it with ssh-add", true)
        } else {
            None
        }
    }
}

/// Generates an Ed25519 key, and returns its private file and its public key as `TYPE BASE64`.
pub(crate) fn generate(comment: &str) -> Result<(String, String)> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("key");
    let mut command = Command::new("ssh-keygen");
    command
        .args(["-q", "-ted25519", "-N", "", "-C", comment, "-f"])
        .arg(&file);
    let output = command
        .stdin(Stdio::null())
        .output()
        .context("cannot run ssh-keygen: install OpenSSH's client")?;
    ensure!(
        output.status.success(),
        "ssh-keygen failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let public = parse_host_key(&fs::read_to_string(file.with_extension("pub"))?).ok();
    Ok((
        fs::read_to_string(&file)?,
        public.context("ssh-keygen wrote no public key")?,
    ))
}

/// The public key of a private key file, unless that is missing or has a passphrase.
pub(crate) fn public_key(file: &Path) -> Option<String> {
    let mut command = Command::new("ssh-keygen");
    command.args(["-y", "-P", "", "-f"]).arg(file);
    let output = command.stdin(Stdio::null()).output().ok()?;
    parse_host_key(str::from_utf8(&output.stdout).ok()?).ok()
}
