//! The built-in provider: a pool of SSH hosts.
