//! iptables: what Kubernetes and its network have put there, and nothing else.
//!
//! There are two kinds, old (`legacy`) and new (over nf_tables), for IPv4 and IPv6; rules of one do not show in another,
//! and a pod may have brought its own program. All that there are are looked through.

mod hooks;

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, anyhow};

use super::receipt::Before;
use super::run;
use crate::protocol::Command;

/// What there was, with the rules that name one of these networks.
pub(crate) fn before(networks: &[String]) -> Before {
    let mut before = Before {
        hooks: hooks::names(),
        ..Before::default()
    };
    for program in programs() {
        for table in tables(&program) {
            let name = format!("{program} {}", table.name);
            let named = table.rules.iter().filter(|it| names_one(it, networks));
            before.rules.extend(named.map(|it| format!("{name} {it}")));
            let chains = table.chains.iter().map(|(it, _)| format!("{name} {it}"));
            before.chains.extend(chains);
        }
    }
    before
}

/// Removes chains that begin like these with all that leads there, rules that name these networks, and what iptables made
/// for them by itself. Says what it has removed.
pub(crate) fn remove(
    prefixes: &[String],
    networks: &[String],
    before: &Before,
) -> Result<Vec<String>> {
    let mut removed = Vec::new();
    for program in programs() {
        for mut table in tables(&program) {
            let name = format!("{program} {}", table.name);
            let is_new = |chain: &str| !before.chains.contains(&format!("{name} {chain}"));
            table.chains.retain(|(chain, _)| is_new(chain));
            let own = |rule: &String| {
                !before.rules.contains(&format!("{name} {rule}")) && names_one(rule, networks)
            };
            let changes = table.without(prefixes, own);
            if !changes.is_empty() {
                restore(&program, &table.name, &changes)?;
                removed.push(format!("{} rules and chains of {name}", changes.len()));
            }
        }
    }
    removed.extend(hooks::remove_new(&before.hooks));
    Ok(removed)
}

/// Those that are installed and have something to say.
fn programs() -> Vec<String> {
    let mut programs = Vec::new();
    for family in ["ip", "ip6"] {
        let nft = format!("{family}tables-nft");
        if run::system(&[&nft, "--version"], 10).is_ok() {
            programs.push(nft);
        }
        // To ask for the old kind would make its tables.
        let names = fs::read_to_string(format!("/proc/net/{family}_tables_names"));
        if names.is_ok_and(|it| !it.trim().is_empty()) {
            programs.push(format!("{family}tables-legacy"));
        }
    }
    programs
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Table {
    name: String,
    /// Chains with their policies; `-` for those that somebody has made.
    chains: Vec<(String, String)>,
    /// As `-A CHAIN ...`.
    rules: Vec<String>,
}

fn tables(program: &str) -> Vec<Table> {
    let saved = run::system(&[&format!("{program}-save")], 30);
    saved.map(|it| understand(&it)).unwrap_or_default()
}

fn understand(saved: &str) -> Vec<Table> {
    let mut tables = Vec::new();
    for line in saved.lines() {
        if let Some(name) = line.strip_prefix('*') {
            tables.push(Table {
                name: name.to_owned(),
                ..Table::default()
            });
        } else if let Some(table) = tables.last_mut() {
            if let Some(chain) = line.strip_prefix(':') {
                let mut words = chain.split(' ').map(str::to_owned);
                table.chains.extend(words.next().zip(words.next()));
            } else if line.starts_with("-A ") {
                table.rules.push(line.to_owned());
            }
        }
    }
    tables
}

impl Table {
    /// The lines that `iptables-restore` needs to remove these chains, what leads there, and these rules.
    fn without(&self, prefixes: &[String], own: impl Fn(&String) -> bool) -> Vec<String> {
        let is_own = |chain: &str| prefixes.iter().any(|it| chain.starts_with(it.as_str()));
        let chains = self.chains.iter().filter(|(_, policy)| policy == "-");
        let chains: BTreeSet<&str> = chains
            .map(|(name, _)| name.as_str())
            .filter(|it| is_own(it))
            .collect();
        let in_chain = |rule: &str| rule.split(' ').nth(1).is_some_and(|it| chains.contains(it));
        let leads_there = |rule: &str| {
            let words = words(rule);
            let target = words.iter().position(|it| matches!(*it, "-j" | "-g"));
            target.is_some_and(|it| words.get(it + 1).is_some_and(|it| chains.contains(it)))
        };
        let rules = self.rules.iter();
        let rules = rules.filter(|it| !in_chain(it) && (leads_there(it) || own(it)));
        let mut changes: Vec<String> = rules.map(|it| it.replacen("-A", "-D", 1)).collect();
        // All are emptied first: they lead to each other.
        changes.extend(chains.iter().map(|it| format!("-F {it}")));
        changes.extend(chains.iter().map(|it| format!("-X {it}")));
        changes
    }
}

fn names_one(rule: &str, networks: &[String]) -> bool {
    let words = words(rule);
    networks.iter().any(|it| words.contains(&it.as_str()))
}

/// The words of a rule. What stands in quotes is one, whatever it says: comments may hold anything.
fn words(rule: &str) -> Vec<&str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let ends_word = |it: char| {
        match it {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            _ => {}
        }
        it == ' ' && !is_quoted
    };
    rule.split(ends_word).collect()
}

/// All changes of a table at once, or none.
fn restore(program: &str, table: &str, changes: &[String]) -> Result<()> {
    let command = Command {
        line: vec![
            format!("{program}-restore"),
            "--noflush".to_owned(),
            "--wait".to_owned(),
        ],
        input: format!("*{table}\n{}\nCOMMIT\n", changes.join("\n")),
        seconds: 60,
        ..Command::default()
    };
    let fact = run::run(&command, || false);
    match fact.status {
        Some(0) => Ok(()),
        _ => Err(anyhow!(
            "{program}, table {table}: {}",
            run::complaint(&fact)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAVED: &str = "# Generated by iptables-nft-save\n\
        *nat\n\
        :PREROUTING ACCEPT [0:0]\n\
        :POSTROUTING ACCEPT [0:0]\n\
        :KUBE-SERVICES - [0:0]\n\
        :KUBE-SVC-A - [0:0]\n\
        :MINE - [0:0]\n\
        -A PREROUTING -m comment --comment \"not -j KUBE-SVC-A\" -j KUBE-SERVICES\n\
        -A PREROUTING -m comment --comment KUBE-SERVICES -j MINE\n\
        -A POSTROUTING -s 10.244.0.0/16 ! -d 224.0.0.0/4 -j MASQUERADE\n\
        -A POSTROUTING -s 10.244.0.0/16 -j ACCEPT\n\
        -A POSTROUTING -s 10.244.0.0/17 -j ACCEPT\n\
        -A POSTROUTING -m comment --comment \"a \\\" 10.244.0.0/16 b\" -j ACCEPT\n\
        -A KUBE-SERVICES -d 10.96.0.1/32 -j KUBE-SVC-A\n\
        -A MINE -j KUBE-SVC-A\n\
        COMMIT\n\
        *filter\n\
        :INPUT ACCEPT [0:0]\n\
        COMMIT\n";

    #[test]
    fn only_the_clusters_own_goes() {
        let tables = understand(SAVED);
        assert_eq!(tables.len(), 2);
        let mine = "-A POSTROUTING -s 10.244.0.0/16 -j ACCEPT";
        let networks = ["10.244.0.0/16".to_owned()];
        let own = |rule: &String| rule != mine && names_one(rule, &networks);
        let changes = tables[0].without(&["KUBE-".to_owned()], own);
        let wanted = [
            "-D PREROUTING -m comment --comment \"not -j KUBE-SVC-A\" -j KUBE-SERVICES",
            "-D POSTROUTING -s 10.244.0.0/16 ! -d 224.0.0.0/4 -j MASQUERADE",
            "-D MINE -j KUBE-SVC-A",
            "-F KUBE-SERVICES",
            "-F KUBE-SVC-A",
            "-X KUBE-SERVICES",
            "-X KUBE-SVC-A",
        ];
        assert_eq!(changes, wanted);
    }
}
