//! Backups that masters take by themselves.

use agent::component::{Component, File};
use agent::layout;

use super::{Context, empty, item, live, unit, unit_file};

const CLUSTER: &str = "/etc/gatehouse/cluster.yaml";
const RECIPIENTS: &str = "/etc/gatehouse/backup.pub";
/// The unit that starts them.
pub const TIMER: &str = "gatehouse-backup.timer";
/// The stem of the units that take restore points in between.
const POINTS: &str = "gatehouse-volume-backup";
/// Stays when the cluster goes: it may be all that is left.
pub const FOLDER: &str = "/var/backups/gatehouse";
/// Touched after each scheduled backup that succeeds.
pub const STAMP: &str = "/var/lib/etcd/last-backup";

/// Fails if the provisioner `$1` cannot parse the cluster file `$2`. Not every release has `check`, but each parses the cluster
/// file before it opens the recipients file.
const CAN_PARSE: &str = r#"output=$("$1" backup create --file "$2" --recipients /dev/null/missing 2>&1)
case $output in */dev/null/missing*) exit 0 ;; esac
printf '%s\n' "$output" "scheduled backups fail, because the bundle's provisioner cannot read the cluster file: create a bundle with this version, or undo the edit" >&2
exit 1"#;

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
    let service = service("Backup of the cluster", &start);
    let stack = context.stack;
    let points = backup.map(|it| it.volumes_every.as_secs());
    let points = points.filter(|it| {
        (1..every).contains(it) && stack.has_storage() && stack.supports_volume_snapshots
    });
    let wants = points
        .map(|_| format!("Wants={POINTS}.timer\n"))
        .unwrap_or_default();
    let timer = format!(
        "[Unit]\n\
         Description=Backups of the cluster\n\
         {wants}\n\
         [Timer]\n\
         OnActiveSec=5min\n\
         OnUnitActiveSec={every}s\n\
         \n\
         [Install]\n\
         WantedBy=timers.target\n"
    );
    let mut component = Component {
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
        commands: vec![
            ["sh", "-c", CAN_PARSE, "sh", &program, CLUSTER]
                .map(str::to_owned)
                .into(),
        ],
        unit: Some(TIMER),
        ready: Some(unit::active(TIMER)),
        ..empty("backup")
    };
    component
        .files
        .extend(context.stack.has_storage().then(|| item("restic")));
    if let Some(every) = points {
        let start = format!(
            "{program} volume backup --here {} --file {CLUSTER} --directory {FOLDER}",
            context.host.name
        );
        let timer = format!(
            "[Unit]\n\
             Description=Restore points of the volumes\n\
             PartOf={TIMER}\n\
             \n\
             [Timer]\n\
             OnActiveSec=6min\n\
             OnUnitActiveSec={every}s\n\
             AccuracySec=1s\n"
        );
        component.files.extend([
            unit_file(
                &format!("{POINTS}.service"),
                self::service("Restore point of the volumes", &start),
            ),
            unit_file(&format!("{POINTS}.timer"), timer),
        ]);
    }
    component
}

fn service(description: &str, start: &str) -> String {
    format!(
        "[Unit]\n\
         Description={description}\n\
         After=etcd.service\n\
         \n\
         [Service]\n\
         Type=oneshot\n\
         ExecStart={start}\n\
         Nice=10\n\
         IOSchedulingClass=idle\n\
         NoNewPrivileges=yes\n\
         PrivateTmp=yes\n"
    )
}
