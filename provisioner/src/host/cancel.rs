//! Cancellation of a running operation.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use broker::driver::BackupRepair;

use crate::model::error::Error;

/// Cancels an operation from another thread or from a signal handler. Clones share their state.
#[derive(Clone, Default)]
pub struct CancelToken {
    flag: Arc<AtomicBool>,
    /// It is here because the token reaches every restic command, and the public `Environment` cannot gain a field.
    repair: Option<Arc<AssertUnwindSafe<BackupRepair>>>,
}

impl CancelToken {
    /// Requests cancellation. Running steps finish, but their waits for pods, etcd and the API are cut short.
    pub fn cancel(&self) {
        self.flag.store(true, Ordering::Relaxed);
    }

    /// Whether cancellation was requested.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.flag.load(Ordering::Relaxed)
    }

    /// Sets how the operation's caller replaces the damaged files of a local repository.
    pub(crate) fn with_backup_repair(self, repair: Option<BackupRepair>) -> Self {
        let repair = repair.map(|repair| Arc::new(AssertUnwindSafe(repair)));
        Self { repair, ..self }
    }

    /// Has the caller replace them, if it can and the operation continues.
    pub(crate) fn repair_backups(&self) {
        if let Some(repair) = self.repair.as_ref().filter(|_| !self.is_cancelled()) {
            (repair.0)();
        }
    }

    /// Fails if cancellation was requested.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.is_cancelled() {
            true => Err(Error::Cancelled("interrupted".to_owned())),
            false => Ok(()),
        }
    }
}

impl From<Arc<AtomicBool>> for CancelToken {
    fn from(flag: Arc<AtomicBool>) -> Self {
        Self { flag, repair: None }
    }
}

impl fmt::Debug for CancelToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CancelToken").field(&self.flag).finish()
    }
}
