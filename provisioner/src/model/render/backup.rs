//! Backups that masters take by themselves.

use agent::component::{Component, File};
use agent::layout;

use super::{Context, empty, item, live, unit, unit_file};

const CLUSTER: &str = "/etc/gatehouse/cluster.yaml";
const RECIPIENTS: &str = "/etc/gatehouse/backup.pub";
/// The unit that starts them.
pub const TIMER: &str = "gatehouse-backup.timer";
/// Stays when the cluster goes: it may be all that is left.
pub const FOLDER: &str = "/var/backups/gatehouse";
/// Touched after each scheduled backup that succeeds.
pub const STAMP: &str = "/var/lib/etcd/last-backup";

pub(super) fn component(context: &Context<'_>) -> Component {
    let backup = context.spec.backup.as_ref();
    let every = backup.map_or(0, |it| it.every.as_secs().max(1));
    let program = layout::program("provisioner");
    // The command is read from the cluster's file, since everybody may read a unit.
    let destination = match backup.is_some_and(|it| !it.command.is_empty()) {
        true => "--to-command".to_owned(),
        false => format!("--folder {FOLDER}"),
    };
    let start = format!(
        "{program} backup create --here {} --file {CLUSTER} --recipients {RECIPIENTS} {destination}",
        context.host.name
    );
    let service = format!(
        "[Unit]\n\
         Description=Backup of the cluster\n\
         After=etcd.service\n\
         \n\
         [Service]\n\
         Type=oneshot\n\
         ExecStart={start}\n\
         Nice=10\n\
         IOSchedulingClass=idle\n\
         NoNewPrivileges=yes\n\
         PrivateTmp=yes\n"
    );
    let timer = format!(
        "[Unit]\n\
         Description=Backups of the cluster\n\
         \n\
         [Timer]\n\
         OnActiveSec=5min\n\
         OnUnitActiveSec={every}s\n\
         \n\
         [Install]\n\
         WantedBy=timers.target\n"
    );
    Component {
        files: vec![
            item("provisioner"),
            // Its commands may hold what is nobody else's business.
            File {
                mode: 0o600,
                ..live(CLUSTER, context.texts.cluster.clone())
            },
            live(RECIPIENTS, context.texts.recipients.clone()),
            unit_file("gatehouse-backup.service", service),
            unit_file(TIMER, timer),
        ],
        unit: Some(TIMER),
        ready: Some(unit::active(TIMER)),
        ..empty("backup")
    }
}
