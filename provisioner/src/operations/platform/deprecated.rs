//! The names that the release 9c1b885 offered for the platform, as wrappers around the operations that replaced them.

#![expect(deprecated, reason = "the wrappers use each other")]

use std::ops::Deref;

use config::platform::PlatformSpec;

use super::{Options, PlatformStatus, status};
use crate::operations::{self, ApplyOptions, Environment, Error, MaintainOptions, Wanted};

/// `platform.yaml`, and everything that it names. A reference to it is accepted wherever one to [`Wanted`] is.
#[deprecated(since = "0.3.0", note = "use `Wanted::platform`")]
pub struct WantedPlatform(Wanted);

impl WantedPlatform {
    /// Reads the files that `spec` names, and the bundles' manifests.
    ///
    /// # Errors
    /// As [`Wanted::platform`].
    pub fn new(spec: PlatformSpec) -> Result<Self, Error> {
        Wanted::platform(spec).map(Self)
    }

    /// The parsed file.
    #[must_use]
    pub fn spec(&self) -> &PlatformSpec {
        &self
            .0
            .source()
            .expect("it was made from a platform file")
            .spec
    }
}

impl Deref for WantedPlatform {
    type Target = Wanted;

    fn deref(&self) -> &Wanted {
        &self.0
    }
}

/// Makes the edge hosts match the file. Returns whether anything has changed, and the status afterwards.
///
/// # Errors
/// As [`operations::apply()`].
#[deprecated(
    since = "0.3.0",
    note = "use `operations::apply`, and then `platform::status`"
)]
pub fn apply(
    wanted: &WantedPlatform,
    options: &Options,
    environment: &Environment<'_>,
) -> Result<(bool, PlatformStatus), Error> {
    let options = ApplyOptions {
        platform: options.clone(),
        ..ApplyOptions::default()
    };
    let applied = operations::apply(wanted, &options, environment)?;
    Ok((applied.rounds > 0, status(wanted, environment)?))
}

/// Maintains the edge hosts, and returns their number.
///
/// # Errors
/// As [`operations::maintain()`].
#[deprecated(since = "0.3.0", note = "use `operations::maintain`")]
pub fn maintain(
    wanted: &WantedPlatform,
    options: &MaintainOptions,
    environment: &Environment<'_>,
) -> Result<usize, Error> {
    operations::maintain(wanted, options, environment)
}

impl ApplyOptions {
    /// Merges the deprecated fields of [`Options`] into those that replaced them. Each operation that takes options calls this first.
    pub(crate) fn with_deprecated_fields(&self) -> Self {
        let mut options = self.clone();
        options
            .departures
            .abandon
            .append(&mut options.platform.abandon);
        options.force_lock |= options.platform.force_lock;
        options
    }
}
