//! A volume's old copy stays until the new one is verified, recorded and mounted.

use agent::protocol::Answer;
use agent::storage::stream::{self, write_result};
use agent::storage::volume::{COPY, HELD, Image, Inventory, Volume};
use serde::Serialize;
use serde_json::json;

use super::replay::{Fault, Recording, ended};
use super::{drain, step};
use crate::model::plan::Action;
use crate::model::plan::action::VolumeChange;
use crate::volumes::model::placement::{Origin, Transfer};

/// Later than any clock, so that the next copy has the next number.
const OLD_COPY: u64 = 1 << 60;

fn volume() -> Volume {
    Volume::new("data", "w2", OLD_COPY, 1 << 30, json!({}))
}

fn result(value: impl Serialize) -> Answer {
    let mut output = Vec::new();
    write_result(&mut output, Ok(value)).unwrap();
    ended(0, &String::from_utf8(output).unwrap())
}

/// A response without frames.
fn captured(call: &str) -> Answer {
    let snapshot = json!({"name": "move.1.0-diff", "size": 1 << 30, "is_incremental": false});
    let mut output = Vec::new();
    let header = json!([{"snapshot": snapshot, "is_draft": call.contains("draft")}]);
    write_result(&mut output, Ok(header)).unwrap();
    stream::send(&mut output, None, |_| Ok(())).unwrap();
    ended(0, &String::from_utf8(output).unwrap())
}

/// The volume is in use at the first look, and its copy is mounted at the second.
fn hosts() -> Recording {
    drain().scripted(|call, count| {
        let is_first = count(call) == 0;
        if call.contains(r#"storage "list""#) {
            let image = Image {
                volume: "data".to_owned(),
                copy: OLD_COPY + 1,
                used: (!is_first).then_some(1),
                ..Image::default()
            };
            return Some(result(Inventory {
                images: vec![image],
                in_use: is_first.then(|| "data".to_owned()).into_iter().collect(),
                ..Inventory::default()
            }));
        }
        if call.contains("capture") {
            Some(captured(call))
        } else if call.contains("progress")
            || call.contains("receive")
            || call.contains("delete-copy")
        {
            Some(result(()))
        } else if call.contains("list /api/v1/persistentvolumes") {
            Some(ended(0, &json!({"items": [volume().object]}).to_string()))
        } else {
            call.contains(" patch ").then(|| ended(0, ""))
        }
    })
}

#[test]
fn no_fault_in_a_move_loses_the_only_copy_or_leaves_the_volume_stopped() {
    let transfer = Transfer {
        volume: volume(),
        from: Origin::Worker,
        to: "w1".to_owned(),
    };
    let action = Action::Volume(VolumeChange::Move(vec![transfer]));
    let [hold, release] = [r#""yes""#, "null"].map(|value| format!("{HELD}\":{value}"));
    let [source, target] =
        ["w2", "w1"].map(|host| format!("{host}: /proc/self/exe storage \"list\""));
    for run in hosts().with_each_fault(step("w2", action)) {
        run.assert_order(&["draft", &hold, "exact", COPY, &target]);
        run.assert_after(COPY, "receive", 2);
        run.assert_after("exact", &source, 2);
        run.assert_after("delete-copy", &target, 2);
        assert!(run.fault.is_some() || run.did("delete-copy"));
        assert!(
            !run.did(&hold) || run.did(&release) || run.fault == Some(Fault::Disconnects),
            "{run:#?}"
        );
    }
}
