//! From windows to costs per packet, ratios and differences, each taken within a round.

use harness::bench::statistics::{Spread, paired_ratios};

use crate::cell::Cell;
use crate::contender::Contender;
use crate::record::{Record, Window};

/// Fewer say little about a spread.
pub(crate) const ROUNDS_FOR_A_VERDICT: usize = 7;

/// Values of one contender by round.
pub(crate) type Series = Vec<(u32, f64)>;

/// One comparison.
#[derive(Debug)]
pub(crate) struct CellSummary {
    pub(crate) cell: Cell,
    pub(crate) lines: Vec<Line>,
}

/// One contender in it.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) contender: Contender,
    /// Nanoseconds per packet, without what the bench itself costs.
    pub(crate) cost: Spread,
    /// The same of the fastest burst of all rounds, which nothing else on the machine has slowed down.
    pub(crate) least: f64,
    /// The cost of nodeguard in its default mode as a multiple of this one.
    pub(crate) ratio: Option<Spread>,
    /// The same of [`Contender::Floor`].
    pub(crate) floor: Option<Spread>,
    pub(crate) windows: usize,
}

impl CellSummary {
    /// All that have been run.
    pub(crate) fn of(record: &Record) -> Vec<Self> {
        let mut cells: Vec<Cell> = record.windows.iter().map(|it| it.cell).collect();
        cells.sort();
        cells.dedup();
        cells
            .into_iter()
            .map(|cell| Self::of_cell(record, cell))
            .collect()
    }

    /// The peer whose median is lowest.
    pub(crate) fn best_peer(&self) -> Option<&Line> {
        let peers = self
            .lines
            .iter()
            .filter(|it| Contender::PEERS.contains(&it.contender));
        peers.min_by(|one, other| one.cost.median.total_cmp(&other.cost.median))
    }

    /// The fastest burst of a guard as a multiple of that of the cheapest peer.
    pub(crate) fn least_ratio(&self, guard: Contender) -> Option<f64> {
        let peers = Contender::PEERS.into_iter().filter_map(|it| self.line(it));
        let cheapest = peers.map(|it| it.least).min_by(f64::total_cmp)?;
        Some(self.line(guard)?.least / cheapest)
    }

    pub(crate) fn line(&self, contender: Contender) -> Option<&Line> {
        self.lines.iter().find(|it| it.contender == contender)
    }

    fn of_cell(record: &Record, cell: Cell) -> Self {
        let bench = series(record, cell, Contender::Bare);
        let net = |contender| differences(&series(record, cell, contender), &bench);
        let guard = net(Contender::NodeguardTcx);
        let floor = net(Contender::Floor);
        let bare = least(record, cell, Contender::Bare);
        let line = |contender| {
            let own = net(contender);
            Some(Line {
                contender,
                cost: spread(&own)?,
                least: least(record, cell, contender)? - bare?,
                ratio: Spread::of(paired_ratios(&guard, &own)),
                floor: Spread::of(paired_ratios(&floor, &own)),
                windows: own.len(),
            })
        };
        let others = Contender::ALL
            .into_iter()
            .filter(|it| *it != Contender::Bare);
        Self {
            cell,
            lines: others.filter_map(line).collect(),
        }
    }
}

/// Nanoseconds per packet by round.
fn series(record: &Record, cell: Cell, contender: Contender) -> Series {
    windows(record, cell, contender)
        .filter_map(|it| Some((it.round, cost(it, record.settings.frames)?)))
        .collect()
}

/// Nanoseconds per packet of the fastest burst.
fn least(record: &Record, cell: Cell, contender: Contender) -> Option<f64> {
    let of_window = |it| bursts(it, record.settings.frames);
    windows(record, cell, contender)
        .flat_map(of_window)
        .min_by(f64::total_cmp)
}

fn windows(record: &Record, cell: Cell, contender: Contender) -> impl Iterator<Item = &Window> {
    let of = move |it: &&Window| it.cell == cell && it.contender == contender;
    record.windows.iter().filter(of)
}

/// The median of its bursts.
fn cost(window: &Window, frames: u32) -> Option<f64> {
    Spread::of(bursts(window, frames)).map(|it| it.median)
}

/// Nanoseconds per packet.
fn bursts(window: &Window, frames: u32) -> impl Iterator<Item = f64> {
    let bursts = window.bursts.iter();
    bursts.map(move |ns| *ns as f64 / f64::from(frames))
}

/// One value less another of the same round. Rounds that miss either are left out.
fn differences(own: &[(u32, f64)], other: &[(u32, f64)]) -> Series {
    let pair = |&(round, own): &(u32, f64)| {
        let (_, other) = other.iter().find(|(it, _)| *it == round)?;
        Some((round, own - other))
    };
    own.iter().filter_map(pair).collect()
}

fn spread(series: &Series) -> Option<Spread> {
    Spread::of(series.iter().map(|(_, value)| *value))
}
