//! Requests that wait, in order of arrival, until their tenant's share has room.

use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Mutex;

/// How often the first in line checks. Room can come from any tenant and any worker, so nobody announces it.
const RECHECK: Duration = Duration::from_millis(5);

/// Each waiter holds a reference, and the first holds the lock, which is fair.
#[derive(Default)]
pub(crate) struct Queue(Rc<Mutex<()>>);

impl Queue {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        Rc::strong_count(&self.0) == 1
    }

    pub(crate) async fn wait(&self, has_room: impl Fn() -> bool) {
        let line = Rc::clone(&self.0);
        let _first = line.lock().await;
        while !has_room() {
            tokio::time::sleep(RECHECK).await;
        }
    }
}
