//! Parts that a router cannot do without, beside its workers: should one end, of a panic perhaps,
//! the process is to end as well, in good order, so that whoever watches over it starts it again.
//!
//! ```text
//! part -- Vital::part() --> Part, held as long as the part lives
//!                             | dropped, by a return or by a panic
//! whoever drains  <-- Ends::next() -- its name
//! ```

use tokio::sync::mpsc;

/// Makes the signs of life.
#[derive(Clone, Debug)]
pub(super) struct Vital(mpsc::UnboundedSender<&'static str>);

/// Hears of the first end.
#[derive(Debug)]
pub(super) struct Ends(mpsc::UnboundedReceiver<&'static str>);

/// A part lives as long as it holds this.
#[derive(Debug)]
pub(super) struct Part {
    name: &'static str,
    /// `None` after [`Part::finish`].
    ends: Option<mpsc::UnboundedSender<&'static str>>,
}

/// Both ends.
#[must_use]
pub(super) fn vital() -> (Vital, Ends) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Vital(sender), Ends(receiver))
}

impl Vital {
    /// A part begins; `name` is for the log.
    #[must_use]
    pub(super) fn part(&self, name: &'static str) -> Part {
        Part {
            name,
            ends: Some(self.0.clone()),
        }
    }
}

impl Ends {
    /// Waits until a part has ended, and gives its name. Never comes without any part.
    pub(super) async fn next(&mut self) -> &'static str {
        match self.0.recv().await {
            Some(name) => name,
            None => std::future::pending().await,
        }
    }
}

impl Part {
    /// It ends as planned.
    pub(super) fn finish(mut self) {
        self.ends = None;
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let Some(ends) = &self.ends else {
            return;
        };
        tracing::error!(
            part = self.name,
            panicked = std::thread::panicking(),
            "a critical component stopped"
        );
        // Nobody hears it if the process ends already.
        let _ = ends.send(self.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_end_is_heard_of_whatever_ended_it() {
        let (vital, mut ends) = vital();
        let (one, two) = (vital.part("one"), vital.part("two"));
        let thread = std::thread::spawn(move || {
            let _alive = one;
            panic!("of a test");
        });
        assert_eq!(ends.next().await, "one");
        thread.join().unwrap_err();
        let task = tokio::spawn(async move {
            let _alive = two;
            tokio::task::yield_now().await;
            panic!("of a test");
        });
        assert_eq!(ends.next().await, "two");
        task.await.unwrap_err();
        vital.part("finished").finish();
        let three = vital.part("three");
        drop(vital);
        drop(tokio::spawn(async move { drop(three) }));
        assert_eq!(ends.next().await, "three");
    }
}
