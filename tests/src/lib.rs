//! The harness of real hosts: what the end-to-end tests and `./x demo` are made of.
//!
//! A tenant's ingress is Debian's NGINX; a host is a network namespace, or a Debian with its own
//! systemd ([`hosts::real_host`]); clients are curl, h2load, openssl and rustls. Some parts are test
//! doubles: flannel, the ingress controllers, Linkerd, and scripted endpoints such as
//! [`servers::backend::Backend`], which records every byte it receives. CONTRIBUTING.md lists them.
//!
//! Everything ends with the value that stands for it: a [`process::Process`] is ended by its pid
//! when it is dropped, and killed by the kernel if we die first; a [`hosts::namespace::Namespace`] has no
//! name in the file system, so the kernel takes it away with its last user;
//! [`hosts::machine::MachineState`] checks that this is so.

#![deny(unsafe_code)]

pub mod address;
pub mod bench;
pub mod broker;
pub mod ca;
pub mod checks;
pub mod clients;
pub mod cluster;
pub mod edge;
pub mod folder;
pub mod guard;
pub mod guide;
pub mod hosts;
pub mod interrupt;
pub mod process;
pub mod program;
pub mod released;
pub mod seeds;
pub mod servers;
#[allow(unsafe_code)]
mod spawn;
pub mod stopwatch;
pub mod tool;
pub mod wait;
