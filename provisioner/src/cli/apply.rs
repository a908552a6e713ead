//! `provisioner apply`: makes hosts what the file says.

use std::io::{self, IsTerminal as _, Write as _};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use daemon::output;

use super::plan::{shown, told};
use super::{ClusterArgs, FAILED, OK};
use crate::execute::journal::Journal;
use crate::execute::{self, Site};
use crate::phases::etcd;
use crate::phases::record::Record;
use crate::pki::rotation::{self, Step};
use crate::plan::View;
use crate::progress::Display;
use crate::survey::Wanted;
use crate::{health, state_home};

/// How often hosts are looked at anew after everything was done. Only what was hidden by a part that did not run, such as
/// etcd's members while none of them answered, is found later than at first.
const MOST_ROUNDS: usize = 4;

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// Take over the lock of somebody who is still heard of
    #[arg(long)]
    force_lock: bool,
    /// A host that is taken out of the file and cannot be reached any more: what is on it stays there. May be repeated
    #[arg(long, value_name = "HOST")]
    abandon: Vec<String>,
    /// Let another ingress controller take over although it answers otherwise than the one before
    #[arg(long)]
    accept_answers: bool,
    #[arg(skip)]
    anew: Anew,
    /// Whether it ends with a check of the pod network, which must not cut short a rotation or a restore.
    #[arg(skip = true)]
    checks_network: bool,
}

/// What changes beside that which is not as the file says.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Anew {
    #[default]
    Nothing,
    /// Every certificate, with its key.
    Certificates,
    /// The authorities, by a step.
    Authorities(Step),
    /// The key that encrypts secrets, by a step.
    Encryption(Step),
}

impl ApplyArgs {
    /// For a command that somebody has agreed to.
    pub(super) fn agreed(cluster: ClusterArgs, anew: Anew) -> Self {
        Self {
            cluster,
            yes: true,
            force_lock: false,
            abandon: Vec::new(),
            accept_answers: false,
            anew,
            checks_network: false,
        }
    }
}

pub(super) fn run(args: &ApplyArgs) -> Result<u8> {
    let wanted = Wanted::read(&args.cluster.spec.file, args.cluster.bundle.as_deref())?;
    let display = Display::new(io::stderr().is_terminal())?;
    let place = state_home::journal(&wanted.spec.name);
    if let Some(left) = Journal::left_at(&place) {
        let (state, host, what) = (&left.state, &left.host, &left.what);
        display.line(&format!("The last run ended early. Its last step was: {host}: {what} ({state}). This one goes on."));
    }
    let mut site = Site::connect(
        &wanted.spec,
        Some(&wanted.bundle),
        &display,
        args.cluster.spec.client()?,
    )?;
    // Before anything is looked at: what is agreed to is what is done.
    site.lock("apply", args.force_lock)?;
    let mut journal = None;
    let mut anew = args.anew;
    for _ in 0..MOST_ROUNDS {
        let found = wanted.look(&site)?;
        let mut view = wanted.view(&found);
        view.abandoned = args.abandon.iter().cloned().collect();
        view.accepts_answers = args.accept_answers;
        site.known = view.known.clone();
        // What is asleep is woken first.
        if !etcd::is_asleep(&view) {
            make_anew(std::mem::take(&mut anew), &site, &mut view)?;
        }
        let (plan, problems) = wanted.plan(&view, &found);
        if !problems.is_empty() {
            display.line(told(&problems).trim_end());
        }
        if problems.iter().any(|it| it.fatal) {
            display.line("Nothing was changed.");
            return Ok(FAILED);
        }
        if plan.is_empty() {
            if let Some(journal) = &journal {
                Journal::finish(journal)?;
            }
            output::print(&shown(&plan))?;
            if args.checks_network {
                health::network::wait(&site).context("all changes are applied")?;
            }
            return Ok(OK);
        }
        output::print(&shown(&plan))?;
        if journal.is_none() && !args.yes && !agreed("")? {
            return Ok(FAILED);
        }
        let leaving = view.leaving.iter().map(Record::host);
        let leaving: Vec<_> = leaving
            .filter(|it| !args.abandon.contains(&it.name))
            .collect();
        site.known = view.known.clone();
        site.add(&leaving).context(
            "hosts that leave are cleared, and so have to be reached; --abandon HOST goes on without one that is no more",
        )?;
        site.lock("apply", args.force_lock)?;
        let journal = match &mut journal {
            Some(journal) => journal,
            None => journal.insert(Journal::begin(&place)?),
        };
        execute::execute(&site, &plan, journal)?;
    }
    bail!("the hosts are still not as the file says: `provisioner plan` tells what is left")
}

fn make_anew(anew: Anew, site: &Site<'_>, view: &mut View<'_>) -> Result<()> {
    if !matches!(anew, Anew::Nothing) && view.known.shared.is_empty() {
        bail!("no master has the cluster's authorities and keys: `provisioner apply` comes first");
    }
    let name = &site.spec.name;
    match anew {
        Anew::Nothing => {}
        Anew::Certificates => view.known.renews = true,
        Anew::Authorities(step) => {
            view.known.shared = site.change_keyring(|it| rotation::authorities(it, step, name))?;
        }
        Anew::Encryption(step) => {
            view.known.shared = site.change_keyring(|it| rotation::encryption(it, step))?;
        }
    }
    Ok(())
}

/// Whether somebody at the terminal agrees.
pub(super) fn agreed(what: &str) -> Result<bool> {
    if !io::stdin().is_terminal() {
        bail!("nobody is there to agree to this: give --yes");
    }
    output::complain(&format!("{what} Do this? [y/N] "));
    io::stderr().flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
