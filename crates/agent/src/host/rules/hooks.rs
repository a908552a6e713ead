//! What the newer iptables makes by itself when a first rule needs it: tables of nf_tables, and the chains in which the
//! kernel meets them.
//!
//! `iptables-save` lists them whether they are there or not, so `nft` is asked. Where it is not installed they stay: they
//! are empty, and do nothing.

use super::super::run;

/// The tables that iptables uses, in the families `ip` and `ip6`.
const TABLES: [&str; 5] = ["raw", "mangle", "nat", "filter", "security"];

/// Tables and chains that are there: `ip nat`, `ip nat POSTROUTING`.
pub(super) fn names() -> Vec<String> {
    let listed = run::system(&["nft", "list", "chains"], 30);
    listed.map(|it| understand(&it)).unwrap_or_default()
}

/// Removes those that were not there before, unless somebody has put something into them.
pub(super) fn remove_new(before: &[String]) -> Vec<String> {
    let now = names();
    // Chains before their tables.
    let new = now.iter().rev().filter(|it| !before.contains(it));
    let gone = new.filter(|name| {
        let words: Vec<&str> = name.split(' ').collect();
        let kind = if words.len() == 2 { "table" } else { "chain" };
        // A table can be removed with chains in it.
        let has_chains = || names().iter().any(|it| it.starts_with(&format!("{name} ")));
        let line = [&["nft", "delete", kind], &words[..]].concat();
        (kind == "chain" || !has_chains()) && run::system(&line, 10).is_ok()
    });
    gone.cloned().collect()
}

/// Chains of others' making, and those that refuse what no rule lets through, are none of them.
fn understand(listed: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut table = None;
    let mut chain = None;
    for line in listed.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["table", family, name, "{"] => {
                let is_own = matches!(family, "ip" | "ip6") && TABLES.contains(&name);
                table = is_own.then(|| format!("{family} {name}"));
                names.extend(table.clone());
            }
            ["chain", name, "{"] => chain = table.as_ref().map(|it| format!("{it} {name}")),
            ["type", .., "policy", "accept;"] => names.extend(chain.take()),
            _ => {}
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hooks_of_iptables_that_let_through_count() {
        // As nft 1.0.6 writes it.
        let listed = "table ip nat {\n\
            \tchain POSTROUTING {\n\t\ttype nat hook postrouting priority srcnat; policy accept;\n\t}\n\
            \tchain MINE {\n\t}\n\
            \tchain INPUT {\n\t\ttype nat hook input priority 100; policy drop;\n\t}\n}\n\
            table inet filter {\n\
            \tchain input {\n\t\ttype filter hook input priority filter; policy accept;\n\t}\n}\n\
            table ip mine {\n\
            \tchain a {\n\t\ttype filter hook input priority filter; policy accept;\n\t}\n}\n";
        assert_eq!(understand(listed), ["ip nat", "ip nat POSTROUTING"]);
    }
}
