//! Why ssh cannot use a private key file. In batch mode, ssh skips most such keys with a vague message or none.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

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
        if config::pool::parse_host_key(text).is_ok() {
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
