//! Counts the steps of an operation, and starts faults and kills it at the chosen ones.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::ops::Range;
use std::panic::{self, AssertUnwindSafe};
use std::rc::Rc;

use agent::storage::snapshot::StreamFormat;
use anyhow::Result;
use deletion::Deletion;

use super::{FaultInjector, StoreFault};
use crate::backup::store::{DataPart, SnapshotStore, Stored};

/// What goes wrong during one operation.
#[derive(Clone, Debug, Default)]
pub(super) struct Mishap {
    pub fault: Option<(StoreFault, Range<usize>)>,
    pub kill_at: Option<usize>,
}

pub(super) struct Steps {
    pub injector: Rc<dyn FaultInjector>,
    /// How many calls have changed the store, or tried to.
    pub writes: Cell<usize>,
    mishap: RefCell<Mishap>,
    count: Cell<usize>,
}

/// A store with a step before and after each call.
pub(super) struct SteppedStore(pub Box<dyn SnapshotStore>, pub Rc<Steps>);

/// Unwinds the operation, so that none of its error handling runs.
struct Kill;

impl Mishap {
    pub(super) fn throughout(fault: StoreFault) -> Self {
        Self {
            fault: Some((fault, 0..usize::MAX)),
            kill_at: None,
        }
    }
}

impl Steps {
    pub(super) fn new(injector: Rc<dyn FaultInjector>) -> Self {
        Self {
            injector,
            writes: Cell::default(),
            mishap: RefCell::default(),
            count: Cell::default(),
        }
    }

    /// Returns `None` if the operation was killed. The store has recovered afterwards.
    pub(super) fn during<T>(&self, mishap: Mishap, operation: impl FnOnce() -> T) -> Option<T> {
        self.mishap.replace(mishap);
        self.count.set(0);
        let result = panic::catch_unwind(AssertUnwindSafe(operation));
        self.mishap.take();
        self.injector.set_fault(None);
        match result {
            Err(payload) if !payload.is::<Kill>() => panic::resume_unwind(payload),
            result => result.ok(),
        }
    }

    pub(super) fn step(&self) {
        let number = self.count.replace(self.count.get() + 1);
        let Mishap { fault, kill_at } = self.mishap.borrow().clone();
        match fault {
            Some((_, steps)) if number == steps.end => self.injector.set_fault(None),
            Some((fault, steps)) if number == steps.start => self.injector.set_fault(Some(fault)),
            _ => {}
        }
        if kill_at == Some(number) {
            panic::resume_unwind(Box::new(Kill));
        }
    }

    fn around<T>(&self, call: impl FnOnce() -> T) -> T {
        self.step();
        let result = call();
        self.step();
        result
    }

    fn around_write<T>(&self, call: impl FnOnce() -> T) -> T {
        self.writes.set(self.writes.get() + 1);
        self.around(call)
    }
}

impl SnapshotStore for SteppedStore {
    fn generation(&self, number: u32) -> Box<dyn SnapshotStore> {
        Box::new(Self(self.0.generation(number), Rc::clone(&self.1)))
    }

    fn location(&self) -> String {
        self.0.location()
    }

    fn create(&self) -> Result<()> {
        self.1.around_write(|| self.0.create())
    }

    fn snapshots(&self) -> Result<Option<BTreeSet<String>>> {
        self.1.around(|| self.0.snapshots())
    }

    fn check(&self, part: Option<DataPart>) -> Result<()> {
        self.1.around(|| self.0.check(part))
    }

    fn size(&self, snapshots: &BTreeSet<&str>) -> Result<u64> {
        self.1.around(|| self.0.size(snapshots))
    }

    fn pack_bytes(&self) -> Option<u64> {
        self.0.pack_bytes()
    }

    fn write(
        &self,
        tag: &str,
        format: Option<StreamFormat>,
        produce: &mut dyn FnMut(&mut dyn Write) -> Result<()>,
    ) -> Result<Stored> {
        self.1.around_write(|| {
            self.0.write(tag, format, &mut |output| {
                produce(output).inspect(|()| self.1.step())
            })
        })
    }

    fn read(
        &self,
        snapshot: &str,
        format: Option<StreamFormat>,
        consume: &mut dyn FnMut(&mut dyn Read) -> Result<()>,
    ) -> Result<()> {
        self.1.around(|| self.0.read(snapshot, format, consume))
    }

    fn prune(
        &self,
        obsolete: &BTreeSet<String>,
        remaining: usize,
        deletion: Deletion,
    ) -> Result<()> {
        self.1
            .around_write(|| self.0.prune(obsolete, remaining, deletion))
    }

    fn destroy(&self, deletion: Deletion) -> Result<()> {
        self.1.around_write(|| self.0.destroy(deletion))
    }
}
