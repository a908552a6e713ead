//! The mutation check of the isolation matrix: nothing in the ruleset is there for nothing. Needs
//! root.

use std::collections::BTreeSet;
use std::net::IpAddr;

use harness::guard::isolation::case::Case;
use harness::guard::isolation::cases;
use harness::guard::isolation::guard::Mode;
use harness::guard::isolation::guards::Guards;
use harness::guard::isolation::matrix::{Failure, Matrix, Until};
use harness::guard::isolation::place::Place;
use nodeguard::bpf::Tables;
use nodeguard::ruleset::{Element, Rule, Ruleset, Set};

/// What is missing, and how it is made to.
type Mutation<'a> = (String, Box<dyn Fn(&mut Guards) + 'a>);

/// The guards of all nodes, of one plane, and the cases that are to find what is wrong with them.
struct Check {
    mode: Mode,
    matrix: Matrix,
    cases: Vec<Case>,
    guards: Guards,
}

impl Check {
    fn new(mode: Mode) -> Self {
        let matrix = Matrix::new().unwrap();
        let guards = Guards::install(&matrix.topology, mode, &[8443]).unwrap();
        let cases = cases::all(&[8443]);
        let mut check = Self {
            mode,
            matrix,
            cases,
            guards,
        };
        let whole = check.first_failure();
        assert!(whole.is_none(), "without any mutation: {}", whole.unwrap());
        check
    }

    /// The first case that notices. Each finding is looked at again by itself, so that no late
    /// packet of an earlier mutant convicts this one.
    fn first_failure(&mut self) -> Option<Failure> {
        let mut pass = |cases: &[Case]| {
            let counters = &mut || self.guards.counters();
            let outcome = self.matrix.pass(self.mode, cases, Until::Failure, counters);
            outcome.unwrap()
        };
        // A pass ends where something fails: behind a false alarm there may be more.
        for _ in 0..5 {
            let failures = pass(&self.cases);
            if failures.is_empty() {
                return None;
            }
            for failure in failures {
                let named = |case: &&Case| failure.cases.contains(&case.name);
                let suspects: Vec<Case> = self.cases.iter().filter(named).cloned().collect();
                if !suspects.is_empty() && !pass(&suspects).is_empty() {
                    return Some(failure);
                }
            }
        }
        None
    }

    /// Fails if nobody notices a mutation, or if somebody notices one that should make no
    /// difference.
    fn run(mut self, mutations: &[Mutation<'_>], equivalent: &[&str]) {
        let mut wrong = Vec::new();
        for (what, mutation) in mutations {
            mutation(&mut self.guards);
            let failure = self.first_failure();
            let is_equivalent = equivalent.contains(&what.as_str());
            let text = failure.map(|failure| failure.to_string());
            if text.is_some() == is_equivalent {
                wrong.push(format!("{what}: {text:?}"));
            }
        }
        assert!(!mutations.is_empty());
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}

/// They let in at once whom the rules behind them would let in too.
const SHORTCUTS: [&str; 4] = ["own-way-v4", "own-way-v6", "way-v4", "way-v6"];

/// Rules that pass or drop; others note whom to name in the log.
fn judging(ruleset: &Ruleset) -> impl Iterator<Item = &Rule> {
    let rules = ruleset.rules().map(|(_, rule)| rule);
    rules.filter(|rule| rule.remembers.is_none())
}

#[test]
fn without_any_one_rule_a_case_of_the_matrix_fails() {
    let check = Check::new(Mode::Nft);
    let names: BTreeSet<&'static str> = check
        .guards
        .rulesets()
        .flat_map(|ruleset| judging(ruleset).map(|rule| rule.name))
        .collect();
    let mutations: Vec<Mutation<'_>> = names
        .iter()
        .map(|name| -> Mutation<'_> {
            let without = |ruleset: &Ruleset| ruleset.without(name);
            let mutate = move |guards: &mut Guards| guards.mutate(&without).unwrap();
            ((*name).to_owned(), Box::new(mutate))
        })
        .collect();
    // What it catches is judged again where it is delivered. Without it the kernel tells who asks for an address that leads
    // nowhere, and the matrix has none.
    let equivalent = [&SHORTCUTS[..], &["to-everybody"]].concat();
    check.run(&mutations, &equivalent);
}

#[test]
fn without_any_one_condition_of_a_rule_a_case_of_the_matrix_fails() {
    let check = Check::new(Mode::Nft);
    let mut conditions = BTreeSet::new();
    for ruleset in check.guards.rulesets() {
        for rule in judging(ruleset) {
            conditions.extend((0..rule.matches.len()).map(|index| (rule.name, index)));
        }
    }
    let mutations: Vec<Mutation<'_>> = conditions
        .iter()
        .map(|(name, index)| -> Mutation<'_> {
            let without = move |ruleset: &Ruleset| {
                let mut mutant = ruleset.clone();
                let rules = mutant.chains.iter_mut().flat_map(|chain| &mut chain.rules);
                for rule in rules.filter(|rule| rule.name == *name) {
                    rule.matches.remove(*index);
                }
                Some(mutant)
            };
            let mutate = move |guards: &mut Guards| guards.mutate(&without).unwrap();
            (format!("{name}, condition {}", index + 1), Box::new(mutate))
        })
        .collect();
    // Later chains ask for ports once more: these spare everybody else's packets the way.
    let equivalent = [
        "isolated-port, condition 1",
        "forward-isolated-port, condition 1",
        "input-isolated-port, condition 1",
    ];
    check.run(&mutations, &equivalent);
}

#[test]
fn without_any_one_element_of_a_set_a_case_of_the_matrix_fails() {
    let check = Check::new(Mode::Nft);
    let mut elements: BTreeSet<(&'static str, Element)> = BTreeSet::new();
    for ruleset in check.guards.rulesets() {
        // `ways` hold again what other sets say, for speed.
        let is_said_once = |set: &&Set| !set.counted && !set.name.starts_with("ways");
        for set in ruleset.sets.iter().filter(is_said_once) {
            elements.extend(set.elements.iter().map(|it| (set.name, it.clone())));
        }
    }
    let mutations: Vec<Mutation<'_>> = elements
        .iter()
        .map(|(name, element)| -> Mutation<'_> {
            let without = move |ruleset: &Ruleset| {
                let mut mutant = ruleset.clone();
                for set in mutant.sets.iter_mut().filter(|set| set.name == *name) {
                    set.elements.retain(|it| it != element);
                }
                Some(mutant)
            };
            let mutate = move |guards: &mut Guards| guards.mutate(&without).unwrap();
            (format!("{name}, {element:?}"), Box::new(mutate))
        })
        .collect();
    check.run(&mutations, &[]);
}

/// Of BPF the tables are what a policy can get wrong: here what they hold of it, not what they hold
/// of the node's other addresses.
#[test]
fn without_any_one_entry_of_bpfs_tables_a_case_of_the_matrix_fails() {
    let check = Check::new(Mode::Tcx);
    let mut ports = BTreeSet::new();
    let mut ranges = BTreeSet::new();
    for tables in check.guards.tables() {
        ports.extend(tables.ports.keys().copied());
        ranges.extend(tables.ranges.keys().copied());
    }
    let mut mutations: Vec<Mutation<'_>> = Vec::new();
    let mut add = |what: String, remove: Box<dyn Fn(&mut Tables)>| {
        let mutate = move |guards: &mut Guards| {
            let without = |tables: &Tables| {
                let mut mutant = tables.clone();
                remove(&mut mutant);
                mutant
            };
            guards.mutate_tables(&without).unwrap();
        };
        mutations.push((what, Box::new(mutate)));
    };
    for port in ports {
        let remove = move |tables: &mut Tables| {
            let _ = tables.ports.remove(&port);
        };
        add(format!("port {port:?}"), Box::new(remove));
    }
    for range in ranges {
        let remove = move |tables: &mut Tables| {
            let _ = tables.ranges.remove(&range);
        };
        add(format!("range {range}"), Box::new(remove));
    }
    for place in Place::GUARDED.into_iter().chain([Place::Router]) {
        for address in [IpAddr::from(place.v4()), place.v6().into()] {
            let remove = move |tables: &mut Tables| {
                let _ = tables.hosts.remove(&address);
            };
            add(format!("source {address}"), Box::new(remove));
            if place != Place::Router {
                let remove = move |tables: &mut Tables| {
                    let _ = tables.destinations.remove(&address);
                };
                add(format!("destination {address}"), Box::new(remove));
            }
        }
    }
    check.run(&mutations, &[]);
}
