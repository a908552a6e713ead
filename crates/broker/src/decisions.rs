//! What happens to a cluster, as pure functions of its record.
//!
//! `gate` permits destruction, `limits` bounds replacements, `slots` chooses hosts, `rollout` paces changes to many clusters,
//! `control_plane` replaces lost masters, `handover` moves a data disk to a new host,
//! `unsaved` tracks the data that only a host's disk has, and `schedule` says what is due.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub(crate) mod access_log;
pub(crate) mod api_shares;
pub(crate) mod applications;
pub(crate) mod disks;
pub mod patches;
pub(crate) mod volumes;
pub(crate) mod zones;

pub(crate) mod control_plane;
pub(crate) mod gate;
pub(crate) mod limits;
pub(crate) mod rollout;
pub(crate) mod unsaved;
pub(crate) mod user_tokens;

pub(crate) mod handover;
pub(crate) mod orders;

pub mod commands;
pub(crate) mod slots;

pub(crate) mod health;
pub(crate) mod schedule;

pub(crate) mod lanes;
