//! What is drawn on a terminal: finished steps, phase by phase, scroll up; below them stay how far everything is, and a line
//! for each host with the step that it is at.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressState, ProgressStyle};

use crate::host::environment::CancelToken;
use crate::model::plan::{Phase, Plan, Step};
use crate::model::untrusted;

/// How often what moves is drawn anew.
const TICK: Duration = Duration::from_millis(100);

/// Columns that a finished step takes. One less than a terminal has at least: a full line may wrap.
const COLUMNS: usize = 79;

/// The longest name of a host that has a column to itself; longer ones stand out.
const WIDEST_HOST: usize = 24;

/// How far everything is. `notice` is empty until somebody wants it to end.
const HEAD: &str = "{prefix:.bold}  {bar:20.green/dim} {pos}/{len} steps  {clock}{notice:.yellow}";
const BUSY: &str = "  {spinner:.cyan} {prefix:.bold} {wide_msg} {seconds:>6.dim}";
const IDLE: &str = "  {prefix:.dim} {wide_msg:.dim}";

/// The lower part of the terminal.
pub(super) struct Live {
    all: MultiProgress,
    since: Instant,
    cancel: CancelToken,
    colours: bool,
    board: Mutex<Board>,
}

/// What is there at the moment.
#[derive(Default)]
struct Board {
    /// The line of the whole; there is one while a plan is carried out.
    head: Option<ProgressBar>,
    /// Phases of the plan that have something to do, in their order.
    phases: Vec<Phase>,
    /// The one that finished steps were last shown of.
    shown: Option<Phase>,
    /// Columns for names of hosts.
    width: usize,
    hosts: BTreeMap<String, Line>,
}

/// The line of a host. It stays until the next phase begins, so that the others keep their places.
struct Line {
    bar: ProgressBar,
    /// `None`: it has done its part, for now.
    step: Option<String>,
}

impl Live {
    pub(super) fn new(cancel: &CancelToken) -> Self {
        Self {
            all: MultiProgress::new(),
            since: Instant::now(),
            cancel: cancel.clone(),
            colours: std::env::var_os("NO_COLOR").is_none(),
            board: Mutex::default(),
        }
    }

    /// A line that stays, above what moves.
    pub(super) fn line(&self, text: &str) {
        // There is nowhere to report that the terminal is gone.
        let _ = self.all.println(text);
    }

    pub(super) fn open(&self, plan: &Plan) {
        let mut board = self.lock();
        let names = plan.steps.iter().map(|step| step.host.chars().count());
        board.width = names.max().unwrap_or_default().min(WIDEST_HOST);
        board.phases = plan.steps.iter().map(|step| step.phase_id).collect();
        board.phases.dedup();
        board.shown = None;
        let count = u64::try_from(plan.steps.len()).unwrap_or(u64::MAX);
        let head = self.all.insert(0, ProgressBar::new(count));
        head.set_style(self.head());
        head.enable_steady_tick(TICK);
        board.head = Some(head);
    }

    /// Nothing moves any more; what was finished stays.
    pub(super) fn close(&self) {
        let mut board = self.lock();
        let hosts = std::mem::take(&mut board.hosts);
        let bars = hosts.into_values().map(|line| line.bar);
        for bar in bars.chain(board.head.take()) {
            self.all.remove(&bar);
        }
        let _ = self.all.clear();
    }

    pub(super) fn begins(&self, step: &Step) {
        let board = &mut *self.lock();
        let place = board.phases.iter().position(|it| *it == step.phase_id);
        if let (Some(head), Some(place)) = (&board.head, place) {
            let phase = format!(
                "phase {} of {}: {}",
                place + 1,
                board.phases.len(),
                step.phase_id.display_name()
            );
            if head.prefix() != phase {
                head.set_prefix(phase);
                board.hosts.retain(|_, line| {
                    if line.step.is_none() {
                        self.all.remove(&line.bar);
                    }
                    line.step.is_some()
                });
            }
        }
        if !board.hosts.contains_key(&step.host) {
            let above = board.hosts.range(..step.host.clone()).count();
            let place = above + usize::from(board.head.is_some());
            let bar = self.all.insert(place, ProgressBar::new_spinner());
            bar.set_prefix(format!("{:1$}", untrusted::line(&step.host), board.width));
            bar.enable_steady_tick(TICK);
            board
                .hosts
                .insert(step.host.clone(), Line { bar, step: None });
        }
        if let Some(line) = board.hosts.get_mut(&step.host) {
            line.bar.set_style(busy());
            line.bar.reset_elapsed();
            let what = untrusted::line(&step.what);
            line.bar.set_message(what.clone());
            line.step = Some(what);
        }
    }

    /// Whether the host is at a step, and this is shown beside it.
    pub(super) fn says(&self, host: &str, text: &str) -> bool {
        let board = self.lock();
        let line = board.hosts.get(host);
        let Some((line, step)) = line.and_then(|it| Some((it, it.step.as_ref()?))) else {
            return false;
        };
        line.bar.set_message(format!("{step}: {text}"));
        true
    }

    pub(super) fn ends(&self, step: &Step, seconds: f64, well: bool) {
        let mut board = self.lock();
        if board.shown != Some(step.phase_id) {
            board.shown = Some(step.phase_id);
            let about = step.phase_id.description();
            let name = self.paint("1", step.phase_id.display_name());
            self.line(&format!("{name}  {}", self.paint("2", about)));
        }
        self.line(&self.finished(step, seconds, well, board.width));
        if let Some(line) = board.hosts.get_mut(&step.host) {
            line.step = None;
            line.bar.set_style(template(IDLE));
            line.bar.set_message("idle");
        }
        if let Some(head) = board.head.as_ref().filter(|_| well) {
            head.inc(1);
        }
    }

    fn finished(&self, step: &Step, seconds: f64, well: bool, width: usize) -> String {
        let (colour, mark) = if well { ("32", "✓") } else { ("31", "✗") };
        let mark = self.paint(colour, mark);
        let (host, what) = (untrusted::line(&step.host), untrusted::line(&step.what));
        // Two before the mark, one after it, one after the host; then a time such as `  123.4 s`.
        let room = COLUMNS.saturating_sub(2 + 1 + 1 + width + 1 + 9);
        let time = self.paint("2", &format!("{seconds:7.1} s"));
        format!("  {mark} {host:width$} {what:room$}{time}")
    }

    fn head(&self) -> ProgressStyle {
        let since = self.since;
        let clock = move |_: &ProgressState, to: &mut dyn Write| {
            let seconds = since.elapsed().as_secs();
            // Writing to a String cannot fail.
            let _ = write!(to, "{}:{:02}", seconds / 60, seconds % 60);
        };
        let cancel = self.cancel.clone();
        let notice = move |_: &ProgressState, to: &mut dyn Write| {
            if cancel.is_cancelled() {
                let _ = write!(
                    to,
                    "\n  stopping after the running steps; press Ctrl-C again to exit now"
                );
            }
        };
        template(HEAD)
            .progress_chars("━━─")
            .with_key("clock", clock)
            .with_key("notice", notice)
    }

    fn paint(&self, code: &str, text: &str) -> String {
        if self.colours {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }

    fn lock(&self) -> MutexGuard<'_, Board> {
        // Nothing in it depends on anything else.
        self.board.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn busy() -> ProgressStyle {
    let seconds = |state: &ProgressState, to: &mut dyn Write| {
        let _ = write!(to, "{} s", state.elapsed().as_secs());
    };
    template(BUSY)
        .tick_chars("⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏ ")
        .with_key("seconds", seconds)
}

fn template(text: &str) -> ProgressStyle {
    ProgressStyle::with_template(text).expect("the template is constant")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::Action;

    #[test]
    fn finished_steps_stand_in_columns_that_a_terminal_has() {
        let mut live = Live::new(&CancelToken::default());
        live.colours = false;
        for (host, what) in [
            ("m1", "install etcd"),
            ("worker-1", "install kube-controller-manager"),
        ] {
            let step = Step::new(Phase::Etcd, host, what, "", Action::Resize);
            let line = live.finished(&step, 123.45, true, 8);
            assert_eq!(line.chars().count(), COLUMNS, "{line:?}");
            assert!(
                line.contains(what) && line.ends_with("   123.5 s"),
                "{line:?}"
            );
        }
    }

    #[test]
    fn templates_and_their_keys_are_known() {
        let live = Live::new(&CancelToken::default());
        let _ = (live.head(), busy(), template(IDLE));
    }

    #[test]
    fn a_step_brings_no_escape_sequence_to_the_terminal() {
        let mut live = Live::new(&CancelToken::default());
        live.colours = false;
        let step = Step::new(Phase::Etcd, "m1", "remove \x1b[2J", "", Action::Resize);
        assert!(!live.finished(&step, 1.0, true, 8).contains('\x1b'));
    }
}
