//! A restore warns when a volume gets the data of an earlier claim, even if the volume cannot be annotated.

use std::sync::Arc;

use agent::storage::volume::{LATER_CLAIM, Volume};
use serde_json::json;

use super::drain;
use super::replay::{Run, ended};
use crate::model::catalog::{Entry, Source, VolumeBackup, later_claim_notice};
use crate::model::plan::placement::{Origin, Transfer};
use crate::phases::volumes::transfer::announce_later_claim;

/// One of two claims that had the name `shop/db`.
struct Claim {
    uid: &'static str,
    backed_up: &'static str,
}

const EARLIER: Claim = Claim {
    uid: "earlier",
    backed_up: "2027-01-04T20:10:00Z",
};
const LATER: Claim = Claim {
    uid: "later",
    backed_up: "2027-01-04T20:30:00Z",
};

fn volume(claim: &Claim) -> Volume {
    let spec = json!({"claimRef": {"namespace": "shop", "name": "db", "uid": claim.uid}});
    Volume::new(claim.uid, "w1", 1, 1 << 24, spec)
}

fn entry(claim: &Claim) -> Entry {
    Entry::empty(Source::of(&volume(claim)), claim.backed_up)
}

/// Announces the restore of a claim from a backup that has both.
fn announce(claim: &Claim, is_patch_refused: bool) -> Run {
    let mut backup = VolumeBackup::unused(String::new().into());
    backup.catalog.volumes = vec![entry(&EARLIER), entry(&LATER)];
    let transfer = Transfer {
        volume: volume(claim),
        from: Origin::Backup(Arc::new(backup), Box::new(entry(claim))),
        to: "w1".to_owned(),
    };
    let hosts = if is_patch_refused {
        drain().scripted(|call, _| call.contains(" patch ").then(|| ended(1, "refused")))
    } else {
        drain().scripted(|call, _| call.contains(" patch ").then(|| ended(0, "")))
    };
    hosts.replay(None, |site| {
        announce_later_claim(site, &transfer);
        Ok(())
    })
}

#[test]
fn the_earlier_claim_gets_a_warning_and_an_annotation() {
    let run = announce(&EARLIER, false);
    let time = LATER.backed_up;
    let warning = format!("warning: {}", later_claim_notice("shop/db", time));
    assert_eq!(run.notices, [warning]);
    assert!(run.did(&format!(r#"{LATER_CLAIM}":"{time}""#)));
}

#[test]
fn a_refused_annotation_adds_a_warning_with_its_cause() {
    let run = announce(&EARLIER, true);
    let [warning, failure] = &run.notices[..] else {
        panic!("expected two notices: {run:#?}");
    };
    assert!(warning.contains(LATER.backed_up), "{warning}");
    assert!(failure.contains("could not be annotated"), "{failure}");
    assert!(failure.contains("refused"), "{failure}");
}

#[test]
fn the_latest_claim_gets_neither() {
    let run = announce(&LATER, false);
    assert!(run.notices.is_empty(), "{run:#?}");
    assert!(!run.tried(" patch "), "{run:#?}");
}
