//! What rules have remembered of the packets that they dropped.

use super::NftError;
use super::channel::Channel;
use super::{elements, picture};
use crate::ruleset::{Datum, Ruleset};

/// Elements of the sets with a memory, each with the name of its set.
pub(super) fn read(
    channel: &mut Channel,
    ruleset: &Ruleset,
) -> Result<Vec<(&'static str, Vec<Datum>)>, NftError> {
    let mut told = Vec::new();
    for set in ruleset
        .sets
        .iter()
        .filter(|set| set.memory.is_some() && !set.counted)
    {
        let mut seen = Vec::new();
        picture::elements_of(channel, set.name, &mut seen)?;
        let parsed = seen
            .iter()
            .filter_map(|it| elements::parse_key(&set.key, &it.key));
        told.extend(parsed.map(|data| (set.name, data)));
    }
    Ok(told)
}
