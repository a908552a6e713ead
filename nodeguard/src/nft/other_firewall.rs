//! Finds another default-deny firewall, such as ufw or firewalld. It would drop the replies on untracked connections.

use std::fs;

use super::NftError;
use super::channel::{Channel, Question};
use super::picture::all_chains;
use super::seen::{Expression, SeenChain, SeenRule};
use super::uapi::{chain, expression, family, message, rule};
use crate::ruleset::TABLE;

/// The name of its table, if there is one.
///
/// # Errors
/// If nftables cannot be queried.
pub fn find() -> Result<Option<String>, NftError> {
    let mut channel = Channel::open()?;
    for (of, it) in all_chains(&mut channel)? {
        let is_ip = [family::INET, family::IPV4, family::IPV6].contains(&of);
        let is_local = matches!(it.hook, Some((chain::INPUT | chain::OUTPUT, _)));
        if is_ip && is_local && it.table != TABLE && denies_by_default(&mut channel, of, &it)? {
            return Ok(Some(format!("table {}", it.table)));
        }
    }
    // Its rules cannot be read through netlink, so any may be there.
    let legacy = fs::read_to_string("/proc/thread-self/net/ip_tables_names").unwrap_or_default();
    Ok(legacy
        .contains("filter")
        .then(|| "iptables-legacy".to_owned()))
}

fn denies_by_default(
    channel: &mut Channel,
    family: u8,
    base: &SeenChain,
) -> Result<bool, NftError> {
    let question = Question {
        kind: message::GETRULE,
        family,
        dump: true,
        what: "the rules of another table",
        fill: &|writer| {
            writer.text(rule::TABLE, &base.table);
            writer.text(rule::CHAIN, &base.name);
        },
    };
    let mut denies = base.policy == Some(expression::DROP);
    channel.ask(&question, |reply| {
        let rule = SeenRule::read(reply)?;
        let first = rule
            .expressions
            .iter()
            .find(|it| !matches!(it.name.as_str(), "counter" | "log"));
        denies |= first.is_some_and(is_denial);
        Ok(())
    })?;
    Ok(denies)
}

fn is_denial(it: &Expression) -> bool {
    let drop = expression::DROP.to_be_bytes();
    let mut attributes = it.attributes.iter();
    match it.name.as_str() {
        "reject" => true,
        "target" => attributes.any(|(_, value)| value.starts_with(b"REJECT")),
        "immediate" => attributes.any(|(path, value)| {
            path.starts_with(&[expression::IMMEDIATE_DATA]) && value.ends_with(&drop)
        }),
        _ => false,
    }
}
