//! Real clusters behind the router and the guard. Life-cycle scenarios are in `long`.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod operations;
mod playground;
mod recorder;
mod tenants;
mod unstartable;
