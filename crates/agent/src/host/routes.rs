//! The host's IPv4 routes.

use anyhow::{Result, anyhow};
use config::net::IpRange;

use super::run;
use crate::facts::Route;

/// Those of all tables.
pub(crate) fn list() -> Result<Vec<Route>> {
    let line = ["ip", "-4", "-o", "route", "show", "table", "all"];
    let shown = run::system(&line, 10).map_err(|it| anyhow!(it))?;
    Ok(shown.lines().filter_map(parse).collect())
}

/// A line of `ip route`: `[TYPE] DESTINATION [KEY VALUE]...`. Broadcast routes only repeat their network's.
pub(crate) fn parse(line: &str) -> Option<Route> {
    let words: Vec<&str> = line.split_whitespace().collect();
    if words.first() == Some(&"broadcast") {
        return None;
    }
    let to = words.iter().take(2).find_map(|it| match *it {
        "default" => IpRange::parse("0.0.0.0/0").ok(),
        other => IpRange::parse(other).ok(),
    })?;
    let value = |key: &str| words.windows(2).find(|it| it[0] == key).map(|it| it[1]);
    Some(Route {
        to,
        via: value("via").and_then(|it| it.parse().ok()),
        device: value("dev").map(str::to_owned),
        is_plain: matches!(
            words[..],
            [_, "dev", _] | [_, "via", _, "dev", _] | [_, "via", _, "dev", _, "linkdown"]
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_of_every_type_and_table_are_read() {
        for (line, to, is_plain) in [
            (
                "default via 10.0.0.1 dev eth0 proto dhcp",
                "0.0.0.0/0",
                false,
            ),
            (
                "10.244.1.0/24 via 10.0.0.2 dev eth0 ",
                "10.244.1.0/24",
                true,
            ),
            (
                "10.244.1.0/24 via 10.0.0.2 dev wg0 table 52",
                "10.244.1.0/24",
                false,
            ),
            ("blackhole 10.96.0.0/16", "10.96.0.0/16", false),
            ("local 10.0.0.5 dev eth0 table local", "10.0.0.5", false),
        ] {
            let route = parse(line).unwrap();
            assert_eq!((route.to, route.is_plain), (to.parse().unwrap(), is_plain));
        }
        assert_eq!(parse("broadcast 10.0.0.255 dev eth0 table local"), None);
    }
}
