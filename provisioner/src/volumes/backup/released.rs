//! The records of volume backups that the releases wrote (`tests/released`) are read whole.

use super::condition::Condition;
use super::record::Record;
use crate::model::state::released::read;

#[test]
fn a_named_point_and_an_undo_point_are_read() {
    let named: Record = read("073c4ee1/backup/named-point.json");
    assert_eq!(named.name(), Some("before-launch"));
    assert!(read::<Record>("073c4ee1/backup/undo-point.json").is_undo());
}

#[test]
fn the_condition_of_a_replaced_repository_is_read() {
    let condition: Condition = read("073c4ee1/backup/restic-fb5a6e11e9d3.condition");
    assert_eq!((condition.generation, condition.unreadable.len()), (1, 1));
}
