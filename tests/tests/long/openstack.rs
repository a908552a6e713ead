//! The built-in OpenStack provider, against real OpenStack services. Each module is a scenario of its own. Needs root.

mod cluster;
mod disks;
mod provider;
mod retrofit;
