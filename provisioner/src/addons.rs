//! Add-ons that have their own installer.

pub(crate) mod linkerd;
