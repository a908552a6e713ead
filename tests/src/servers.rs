//! What stands behind a router or beside it.

pub mod backend;
pub mod etcd;
pub mod glewlwyd;
pub mod http2;
pub mod keepalived;
pub mod keycloak;
pub mod nginx;
pub mod openstack;
pub mod pebble;
pub mod postgres;
pub mod public_dns;
pub mod seaweedfs;
pub mod sshd;
