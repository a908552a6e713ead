//! Linkerd, the service mesh. [`installers`](crate::installers) runs its own command line.

use super::{Addon, Enabled};

const NAME: &str = "linkerd";

pub(crate) const ADDON: Addon = Addon {
    name: NAME,
    enabled: Enabled::Switch { default: false },
    components: &[NAME],
    manifest: |_| None,
};
