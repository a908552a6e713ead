//! A model of a cluster's masters, whose objects are one number.

use std::cell::Cell;

use anyhow::{Result, ensure};

use crate::volumes::backup::objects::{ObjectSource, Snapshot};

#[derive(Default)]
pub(super) struct ModelMasters {
    pub revision: Cell<u64>,
    pub are_lost: Cell<bool>,
}

impl ModelMasters {
    /// What a snapshot would now contain.
    pub(super) fn objects(&self) -> String {
        format!("objects {}", self.revision.get())
    }
}

impl ObjectSource for ModelMasters {
    fn fingerprint(&self) -> Option<String> {
        (!self.are_lost.get()).then(|| self.objects())
    }

    fn save(&self) -> Result<Snapshot<'_>> {
        ensure!(!self.are_lost.get(), "no master is reachable");
        let objects = self.objects();
        Ok(Snapshot {
            kubernetes: "1.34.0".to_owned(),
            bytes: objects.len() as u64,
            send: Box::new(move |output| Ok(output.write_all(objects.as_bytes())?)),
        })
    }
}
