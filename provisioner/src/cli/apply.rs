//! `provisioner apply`: makes hosts what the file says.

use anyhow::{Context as _, Result, bail};
use clap::Args;
use daemon::output;

use super::plan::DepartureArgs;
use super::terminal::agreed;
use super::{ClusterArgs, FAILED, OK};
use crate::environment::Event;
use crate::execute::journal::Journal;
use crate::execute::{self, Setbacks, Site};
use crate::phases::etcd;
use crate::pki::rotation::{self, Step};
use crate::plan::{Approval, View, shown};
use crate::survey::{Assessment, Wanted};
use crate::{health, inventory};

/// How often hosts are looked at anew after everything was done. Only what was hidden by a part that did not run, such as
/// etcd's members while none of them answered, is found later than at first.
const MOST_ROUNDS: usize = 6;

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Take over the hosts' locks even if their holder is still active
    #[arg(long)]
    force_lock: bool,
    #[command(flatten)]
    departures: DepartureArgs,
    /// Switch to another ingress controller even if its responses differ from the current one's
    #[arg(long = "accept-response-changes", alias = "accept-answers")]
    accept_answers: bool,
    #[arg(skip)]
    anew: Anew,
    /// Whether it ends with a check of the pod network, which must not cut short a rotation or a restore.
    #[arg(skip = true)]
    checks_network: bool,
    /// Whether it is part of another command, which has asked for approval.
    #[arg(skip)]
    is_approved: bool,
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
    /// For a command that somebody has agreed to. Without `yes`, it asks again before a destructive step.
    pub(super) fn agreed(cluster: ClusterArgs, anew: Anew, yes: bool) -> Self {
        Self {
            cluster,
            yes,
            is_approved: true,
            force_lock: false,
            departures: DepartureArgs::default(),
            accept_answers: false,
            anew,
            checks_network: false,
        }
    }

    /// The same, for hosts that have left the file.
    pub(super) fn with(self, departures: DepartureArgs) -> Self {
        Self { departures, ..self }
    }

    fn approval(&self) -> Approval {
        match self.is_approved {
            true => Approval::of_harmless_steps(),
            false => Approval::default(),
        }
    }
}

pub(super) fn run(args: &ApplyArgs) -> Result<u8> {
    let wanted = Wanted::read(&args.cluster.spec.file, args.cluster.bundle.as_deref())?;
    let wanted = wanted.after(args.departures.previous.as_deref())?;
    let environment = args.cluster.spec.interruptible(true)?;
    let place = environment.state.journal(&wanted.spec.name);
    if let Some(left) = Journal::left_at(&place) {
        let (host, what) = (&left.host, &left.what);
        let state = match left.state.as_str() {
            "begins" => "started",
            other => other,
        };
        environment.notice(&format!(
            "The previous run did not finish. Its last step was: {host}: {what} ({state}). \
             Resuming."
        ));
    }
    let mut site =
        Site::connect_skipping_workers(&wanted.spec, Some(&wanted.bundle), &environment)?;
    // Before anything is looked at: what is agreed to is what is done.
    site.lock_skipping_workers("apply", args.force_lock)?;
    let mut setbacks = None;
    let mut rounds = 0;
    let end = converge(args, &wanted, &mut site, &mut setbacks, &mut rounds);
    let skipped = site.skipped().into_iter();
    let mut left: Vec<String> = skipped
        .map(|(host, reason)| format!("{host} is skipped: {reason}"))
        .collect();
    left.extend(setbacks.iter().flat_map(Setbacks::report));
    let left = left.join("\n");
    match end {
        Ok(OK) if left.is_empty() => {
            environment.emit(&Event::Converged { rounds });
            if args.checks_network {
                health::network::wait(&site).context("all changes are applied")?;
            }
            Ok(OK)
        }
        // Only masters take part in it, and its next step must follow.
        Ok(OK) if matches!(args.anew, Anew::Encryption(_)) => {
            environment.notice(&left);
            Ok(OK)
        }
        Ok(OK) => {
            bail!("{left}\nEverything else is done. Fix the above, then run: provisioner apply")
        }
        Err(error) if !left.is_empty() => bail!("{error:#}\n{left}"),
        end => end,
    }
}

/// Plans and executes until no step is left that may be taken.
fn converge(
    args: &ApplyArgs,
    wanted: &Wanted,
    site: &mut Site<'_>,
    setbacks: &mut Option<Setbacks>,
    executed_rounds: &mut usize,
) -> Result<u8> {
    let environment = site.environment;
    let mut journal = None;
    let mut approval = args.approval();
    let mut anew = args.anew;
    let mut renew_before = None;
    for _ in 0..MOST_ROUNDS {
        let found = wanted.look(site)?;
        let mut view = wanted.view(&found);
        view.abandoned = args.departures.abandon.iter().cloned().collect();
        view.accepts_answers = args.accept_answers;
        site.known = view.known.clone();
        // What is asleep is woken first.
        if !etcd::is_asleep(&view) {
            if matches!(anew, Anew::Certificates) {
                renew_before = Some(view.known.now);
            }
            make_anew(std::mem::take(&mut anew), site, &mut view)?;
        }
        view.known.renew_before = view.known.renew_before.max(renew_before);
        let known_before = site.skipped();
        let mut assessment = wanted.assess(&mut view, &found, &known_before);
        if matches!(args.anew, Anew::Authorities(_)) {
            // A worker that misses a step would be cut off by the next.
            assessment.expendable.clear();
        }
        if setbacks.is_some() {
            assessment
                .problems
                .retain(|it| !known_before.contains_key(&it.host));
        }
        if !assessment.problems.is_empty() {
            site.environment
                .emit(&Event::Problems(&assessment.problems));
        }
        if assessment.is_blocked() {
            site.environment.notice(match journal {
                None => "Nothing was changed.",
                Some(_) => "The remaining steps were not run.",
            });
            return Ok(FAILED);
        }
        let Assessment {
            mut plan,
            problems,
            expendable,
        } = assessment;
        for problem in problems.iter().filter(|it| it.fatal) {
            site.skip(&problem.host, &problem.what);
        }
        let setbacks = setbacks.get_or_insert_with(|| Setbacks::new(expendable));
        let inventory = || inventory::write(&environment.state.inventory(&view.identity), &view);
        for step in plan.steps.iter().filter(|it| site.is_skipped(&it.host)) {
            setbacks.skipped(step);
        }
        plan.steps
            .retain(|it| !site.is_skipped(&it.host) && setbacks.allows(it));
        if plan.is_empty() {
            if let Some(journal) = &journal {
                Journal::finish(journal)?;
            }
            return inventory().map(|()| OK);
        }
        output::print(&shown(&plan))?;
        if let Some(question) = approval.question(&plan)
            && !args.yes
            && !agreed(question)?
        {
            return Ok(FAILED);
        }
        inventory()?;
        site.known = view.known.clone();
        site.add(&view.hosts_to_reset())
            .and_then(|()| site.lock("apply", args.force_lock))
            .context(
                "cannot reset a removed host (if it is gone for good, use `--abandon HOST` to \
                 remove it without a reset)",
            )?;
        let journal = match &mut journal {
            Some(journal) => journal,
            None => journal.insert(Journal::begin(
                &environment.state.journal(&wanted.spec.name),
            )?),
        };
        execute::execute(site, &plan, journal, setbacks)?;
        *executed_rounds += 1;
        if !plan.is_partial {
            renew_before = None;
        }
    }
    bail!(
        "the hosts still do not match the cluster file: run `provisioner plan` to see the \
         remaining steps"
    )
}

fn make_anew(anew: Anew, site: &Site<'_>, view: &mut View<'_>) -> Result<()> {
    if !matches!(anew, Anew::Nothing) && view.known.shared.is_empty() {
        bail!("no master has the cluster's CAs and keys: run `provisioner apply` first");
    }
    let name = &site.spec.name;
    match anew {
        Anew::Nothing | Anew::Certificates => {}
        Anew::Authorities(step) => {
            view.known.shared = site.change_keyring(|it| rotation::authorities(it, step, name))?;
        }
        Anew::Encryption(step) => {
            view.known.shared = site.change_keyring(|it| rotation::encryption(it, step))?;
        }
    }
    Ok(())
}
