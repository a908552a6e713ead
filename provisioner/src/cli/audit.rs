//! Writes an operator's command on a broker's host to the audit log.

use std::env;
use std::io::Write as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use daemon::files::LogFile;

use crate::platform::model::Record;
use crate::platform::operations::audit::{COMMANDS_FILE, IDENTIFIER, line};

/// Names the operator whose machine has forwarded the command.
pub(crate) const OPERATOR: &str = "GATEHOUSE_OPERATOR";

/// Logs this process's arguments, if this is a host of a platform.
pub(super) fn record_own_command() {
    if !Path::new(Record::PATH).exists() {
        return;
    }
    let who = [OPERATOR, "SUDO_USER", "USER"]
        .into_iter()
        .find_map(|it| env::var(it).ok());
    let arguments = Vec::from_iter(
        env::args_os()
            .skip(1)
            .map(|it| it.to_string_lossy().into_owned()),
    );
    let connection = env::var("SSH_CONNECTION").unwrap_or_default();
    let line = line(
        who.as_deref().unwrap_or("root"),
        &connection,
        &arguments.join(" "),
    );
    let entry = format!("SYSLOG_IDENTIFIER={IDENTIFIER}\nMESSAGE={line}\n");
    let sent = UnixDatagram::unbound()
        .and_then(|it| it.send_to(entry.as_bytes(), "/run/systemd/journal/socket"));
    let filed = LogFile::open(Path::new(COMMANDS_FILE))
        .and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
    if let Err(error) = sent.and(filed) {
        daemon::output::complain(&format!(
            "warning: cannot write to the audit log: {error}\n"
        ));
    }
}
