//! Parses the file of public keys to which backups are encrypted. No error quotes a line, because it may be a private key.

use std::path::Path;

use age::{Recipient, pq};
use anyhow::{Result, anyhow, ensure};

use crate::model::input::read_as;

/// Returns the text of a recipients file, once it is known to hold only usable public keys. The masters get a copy of that text.
pub(crate) fn read(file: &Path) -> Result<String> {
    let text = read_as(file, |text, _| Ok(text.to_owned()))?;
    parse(&text, &file.display().to_string())?;
    Ok(text)
}

/// Parses at least one public key, one per line. `name` is the source that errors name.
pub(crate) fn parse(text: &str, name: &str) -> Result<Vec<Box<dyn Recipient + Send>>> {
    let mut found: Vec<Box<dyn Recipient + Send>> = Vec::new();
    // A library's caller, or a master's copy, may pass a file's text as it was saved.
    let text = config::document::decode_lossy(text.as_bytes());
    for (line, number) in text.lines().zip(1_usize..) {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let recipient = line
            .parse::<pq::Recipient>()
            .map_err(|_| anyhow!("{name}:{number}: {}", diagnose(line)))?;
        found.push(Box::new(recipient));
    }
    ensure!(
        !found.is_empty(),
        "{name} contains no recipients: `provisioner backup key` prints one"
    );
    Ok(found)
}

/// Says what a line holds in place of a post-quantum recipient.
fn diagnose(line: &str) -> &'static str {
    /// The length of what `age-keygen` prints without `-pq`.
    const CLASSIC_LENGTH: usize = 62;
    if line.starts_with("age1") && line.len() == CLASSIC_LENGTH {
        "classic (X25519) age recipients are not supported: create a post-quantum key with \
         `provisioner backup key` or `age-keygen -pq`"
    } else if line.starts_with("AGE-SECRET-KEY-") || line.contains("PRIVATE KEY") {
        "not an age recipient, but a private key: use the public key that `provisioner backup key` prints"
    } else if ["ssh-", "ecdsa-", "sk-"]
        .iter()
        .any(|prefix| line.starts_with(prefix))
    {
        "not an age recipient, but an SSH key: use the public key that `provisioner backup key` prints"
    } else {
        "not an age recipient: `provisioner backup key` prints one"
    }
}
