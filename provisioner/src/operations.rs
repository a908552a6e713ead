//! The provisioner as a library: everything that can be done to a cluster.
//!
//! An operation takes a parsed spec, its options and an [`Environment`], and blocks until it returns a value or an [`Error`].
//! It connects to the hosts once, and one that changes them holds their locks throughout. It prints nothing and has no
//! process-wide state, so one process may run operations on many clusters at the same time.
//!
//! This module is stable, together with the types that its signatures name: a program that compiles with one release compiles with
//! the next. `tests/tests/provisioner/library.rs` pins it. The crate's other modules are internal.

mod apply;
pub mod backup;
mod certificates;
pub mod credentials;
mod defragment;
mod destroy;
mod expiry;
mod locks;
mod maintain;
mod plan;
mod restore;
pub(crate) mod status;
mod verify;

pub(crate) use self::apply::apply_with_order;
pub use self::apply::{Applied, ApplyOptions, apply};
pub use self::certificates::{
    finish_ca_rotation, finish_service_account_rotation, renew, rotate_encryption,
    start_ca_rotation, start_service_account_rotation,
};
pub use self::defragment::defragment;
pub use self::destroy::{DestroyOptions, Destroyed, clean_registry, destroy, reset};
pub use self::expiry::{CertificateStatus, HostCertificate, certificate_status};
pub use self::locks::{break_locks, locks};
pub use self::maintain::{MaintainOptions, maintain};
pub use self::plan::{Departures, Preview, plan};
pub use self::restore::{ClaimRestore, RestoreOptions, RestoredVolumes, restore, restore_claims};
pub(crate) use self::restore::{RestorePolicy, abandons_quorum, restore_with};
pub(crate) use self::status::status_with;
pub use self::status::{NodeState, Status, StatusOptions, status};
pub use self::verify::{VerifyOptions, verify};
pub use crate::checks::verify::{Check, Outcome};
pub use crate::host::environment::{
    Approver, CancelToken, Clock, Environment, Event, EventSink, Proposal, Removal, RemovalGate,
    Resizer,
};
pub use crate::host::remote::{Client, Connection, Executable, Transport};
pub use crate::host::state_home::StateDirectory;
pub use crate::model::bundle::Bundle;
pub use crate::model::error::Error;
pub use crate::model::plan::{FieldChange, Plan, Step};
pub use crate::model::problem::{Code, Owner, Problem};
pub use crate::model::target::Target;
pub use crate::planning::survey::Wanted;
pub use crate::platform::operations as platform;
pub(crate) use crate::volumes::operations::claims::{ClaimRestoreOptions, restore_claims_with};
pub use crate::volumes::operations::move_volume::{VolumeTarget, move_volume};
pub(crate) use crate::volumes::operations::point_file::PointFile;
pub(crate) use crate::volumes::operations::rescue::rescue_claims;
