//! Tells the platform's hosts that a run has started and not finished, so that `status` knows of it on any machine.

use agent::protocol::{NewFile, Request, Source};
use anyhow::Result;

use crate::host::site::Site;
use crate::model::plan::{View, ViewPart};
use crate::platform::model::view::PlatformPart;
use crate::platform::phases::RUN_MARKER;

/// Does nothing for a cluster.
pub(crate) fn write(site: &Site<'_>, view: &View<'_>) -> Result<()> {
    let ViewPart::Platform(part) = &view.part else {
        return Ok(());
    };
    let text = &PlatformPart::of(&**part).run.marker;
    for seen in view.masters() {
        let file = NewFile {
            path: RUN_MARKER.to_owned(),
            // The file's fields may have secrets.
            mode: 0o600,
            owner: None,
            source: Source::Text(text.clone()),
        };
        site.write(&seen.host.name, vec![file])?;
    }
    Ok(())
}

pub(crate) fn remove(site: &Site<'_>, view: &View<'_>) -> Result<()> {
    for seen in view
        .masters()
        .filter(|seen| seen.facts.answer(RUN_MARKER).is_some())
    {
        site.call(
            &seen.host.name,
            Request::Remove(vec![RUN_MARKER.to_owned()]),
        )?;
    }
    Ok(())
}
