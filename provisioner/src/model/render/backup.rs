//! Backups that masters take by themselves.

use agent::component::{Authority, Certificate, Component, File, Shared};
use agent::{backup_copy, layout};
use config::cluster::{ClusterSpec, Host};
use config::ports::BACKUP_COPY;

use super::unit::CommandLine;
use super::{Context, at, client, empty, item, live, shared, unit, unit_file};

const CLUSTER: &str = "/etc/gatehouse/cluster.yaml";
/// The public keys to which a master encrypts its backups.
pub const RECIPIENTS: &str = "/etc/gatehouse/backup.pub";
/// The unit that starts them.
pub const TIMER: &str = "gatehouse-backup.timer";
/// The stem of the units that take restore points in between.
const POINTS: &str = "gatehouse-volume-backup";
/// Stays when the cluster goes: it may be all that is left.
pub const FOLDER: &str = "/var/backups/gatehouse";
/// Touched after each scheduled backup that succeeds.
pub const STAMP: &str = "/var/lib/etcd/last-backup";
/// Touched whenever the second copy has all of this master's backups.
pub const COPY_STAMP: &str = "/var/lib/etcd/last-backup-copy";
/// The stem of the units that send that copy.
const COPY: &str = "gatehouse-backup-copy";

/// Fails if the previous release's provisioner `$1` cannot parse the cluster file `$2`. Its `check` would also open the files that only
/// the operator has, whereas `backup create` parses the cluster file and then opens the recipients file.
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
        false => format!("--directory {FOLDER}"),
    };
    let start = format!(
        "{program} backup create --here {} --file {CLUSTER} --recipients {RECIPIENTS} {destination}",
        context.host.name
    );
    let stack = context.stack;
    let holder = copy_holder(context.spec, context.host).filter(|_| stack.copies_backups);
    // Also after a failure, which may concern only one volume.
    let then_copy =
        holder.map(|_| format!("ExecStopPost=-/bin/systemctl start --no-block {COPY}.service\n"));
    let then_copy = then_copy.unwrap_or_default();
    let service = service("Backup of the cluster", &start) + &then_copy;
    let points = backup.map(|it| it.volumes_every.as_secs());
    let points = points.filter(|it| (1..every).contains(it) && stack.has_storage());
    let timers = [points.map(|_| POINTS), holder.map(|_| COPY)];
    let wants = String::from_iter(
        timers
            .iter()
            .flatten()
            .map(|stem| format!("Wants={stem}.timer\n")),
    );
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
        commands: Vec::from_iter((!stack.release.is_current()).then(|| {
            ["sh", "-c", CAN_PARSE, "sh", &program, CLUSTER]
                .map(str::to_owned)
                .into()
        })),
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
                self::service("Restore point of the volumes", &start) + &then_copy,
            ),
            unit_file(&format!("{POINTS}.timer"), timer),
        ]);
    }
    component.files.extend(
        holder
            .into_iter()
            .flat_map(|holder| copy_units(context.spec, holder)),
    );
    component
}

/// The host that stores the second copy of a master's backups: the next master, or else the first worker.
#[must_use]
pub fn copy_holder<'a>(spec: &'a ClusterSpec, master: &Host) -> Option<&'a Host> {
    match &spec.masters[..] {
        [_] => spec.workers.first(),
        masters => {
            let position = masters.iter().position(|it| it.name == master.name)?;
            masters.get((position + 1) % masters.len())
        }
    }
}

/// The server on a host that stores a second copy.
pub(crate) fn copy_server(context: &Context<'_>) -> Option<Component> {
    let (spec, stack, host) = (context.spec, context.stack, context.host);
    let mut holders = spec
        .masters
        .iter()
        .filter_map(|master| copy_holder(spec, master));
    if !stack.copies_backups || holders.all(|holder| holder.name != host.name) {
        return None;
    }
    let command = CommandLine::new(stack, stack.agent())
        .word("backup-copy-server")
        .flag("listen", at(host.address, BACKUP_COPY));
    let writable = format!("ReadWritePaths={}", backup_copy::DIRECTORY);
    let own = [&*writable, "Nice=10", "IOSchedulingClass=idle"];
    let service = unit::service(
        "Second copy of a master's backups",
        "",
        &command,
        &[&own, unit::CONFINED],
    );
    let user = format!("gatehouse:backup-copy:{}", host.name);
    Some(Component {
        files: vec![
            item(stack.agent()),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            unit_file(backup_copy::UNIT, service),
        ],
        certificates: vec![Certificate {
            names: vec![host.address.to_string()],
            server: true,
            client: false,
            ..client(backup_copy::IDENTITY, Authority::Cluster, &user, None)
        }],
        commands: vec![
            ["install", "-d", "-m700", backup_copy::DIRECTORY]
                .map(str::to_owned)
                .into(),
        ],
        unit: Some(backup_copy::UNIT),
        ready: Some(unit::active(backup_copy::UNIT)),
        ..empty("backup-copy")
    })
}

/// Each backup starts the service, and the timer repeats a copy that has failed.
fn copy_units(spec: &ClusterSpec, holder: &Host) -> [File; 2] {
    let start = format!(
        "{} backup send-copy {} {}",
        layout::program("provisioner"),
        spec.name,
        at(holder.address, BACKUP_COPY)
    );
    // A worker could otherwise keep the transfer open for ever. The next one continues where it has stopped.
    let service = service("Second copy of the backups", &start) + "TimeoutStartSec=6h\n";
    let timer = format!(
        "[Unit]\n\
         Description=Second copy of the backups\n\
         PartOf={TIMER}\n\
         \n\
         [Timer]\n\
         OnActiveSec=10min\n\
         OnUnitInactiveSec=15min\n"
    );
    [
        unit_file(&format!("{COPY}.service"), service),
        unit_file(&format!("{COPY}.timer"), timer),
    ]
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
