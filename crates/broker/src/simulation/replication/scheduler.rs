//! Runs the brokers' threads, as futures, in the order of the simulated clock.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use super::BrokerGroup;
use super::process::Process;
use crate::model::clock::Millis;

#[derive(Default)]
pub(super) struct Scheduler {
    threads: RefCell<Vec<SimulatedThread>>,
    /// The earliest time that the running thread has asked to be woken at.
    alarm: Cell<Millis>,
}

struct SimulatedThread {
    /// The process with which the thread pauses and dies, if it belongs to one.
    process: Option<Rc<Process>>,
    due: Arc<DueTime>,
    future: Pin<Box<dyn Future<Output = ()>>>,
}

/// The time at which a thread continues. Waking the thread makes it due at once.
#[derive(Default)]
struct DueTime(AtomicU64);

impl Wake for DueTime {
    fn wake(self: Arc<Self>) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl Scheduler {
    pub(super) fn spawn(
        &self,
        process: Option<Rc<Process>>,
        future: impl Future<Output = ()> + 'static,
    ) {
        self.threads.borrow_mut().push(SimulatedThread {
            process,
            due: Arc::default(),
            future: Box::pin(future),
        });
    }

    /// Ends the threads of a process wherever they are.
    pub(super) fn kill(&self, process: &Rc<Process>) {
        self.threads.borrow_mut().retain(|thread| {
            thread
                .process
                .as_ref()
                .is_none_or(|owner| !Rc::ptr_eq(owner, process))
        });
    }

    /// Ends all threads. They refer to their group, which could otherwise never be dropped.
    pub(super) fn clear(&self) {
        self.threads.take();
    }

    /// Removes the thread that is due first, if that is before `end`.
    fn take_next(&self, end: Millis) -> Option<(Millis, SimulatedThread)> {
        let mut threads = self.threads.borrow_mut();
        let mut earliest = end;
        let mut next = None;
        for (index, thread) in threads.iter().enumerate() {
            let mut due = thread.due.0.load(Ordering::Relaxed);
            if due < earliest
                && let Some(process) = &thread.process
            {
                due = due.max(process.paused_until.get());
            }
            if due < earliest {
                earliest = due;
                next = Some(index);
            }
        }
        Some((earliest, threads.remove(next?)))
    }
}

impl BrokerGroup {
    /// Lets time pass, and stops early if a rule is broken.
    pub(super) fn run_for(&self, duration: Millis) {
        let scheduler = &self.scheduler;
        let end = self.time() + duration;
        while !self.has_failed()
            && let Some((due, mut thread)) = scheduler.take_next(end)
        {
            self.advance_to(due.max(self.time()));
            thread.due.0.store(Millis::MAX, Ordering::Relaxed);
            scheduler.alarm.set(Millis::MAX);
            let waker = Waker::from(Arc::clone(&thread.due));
            if thread
                .future
                .as_mut()
                .poll(&mut Context::from_waker(&waker))
                .is_pending()
            {
                thread
                    .due
                    .0
                    .fetch_min(scheduler.alarm.get(), Ordering::Relaxed);
                scheduler.threads.borrow_mut().push(thread);
            }
            if self.needs_check.take() {
                self.check_rules();
            }
        }
        self.advance_to(end);
    }

    pub(super) async fn sleep(&self, duration: Millis) {
        let end = self.time() + duration;
        let alarm = &self.scheduler.alarm;
        poll_fn(|_| {
            if self.time() >= end {
                return Poll::Ready(());
            }
            alarm.set(alarm.get().min(end));
            Poll::Pending
        })
        .await;
    }

    fn advance_to(&self, time: Millis) {
        self.world().time = time;
        self.expire_leases();
    }
}
