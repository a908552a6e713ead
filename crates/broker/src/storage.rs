//! Where records and backups are kept, and this broker's copy of the records.
//!
//! The modules below stand on floors; see CONTRIBUTING.md.

pub mod backups;
pub(crate) mod database;
pub mod disk;
pub mod key;

pub mod audit_files;
pub mod mirror;
pub mod sealed_order;
pub(crate) mod view;

pub(crate) mod manifest;
pub mod replicas;
