//! The atomic state that a proactor shares with its wakers: awake, sleeping or notified. It makes no system calls.
//!
//! Every access is a read-modify-write of one word, so all accesses are totally ordered. A notification either precedes
//! the attempt to sleep, which then fails, or follows it, sees `SLEEPING` and writes the eventfd.

#[cfg(all(loom, test))]
use loom::sync::atomic::{AtomicU8, Ordering};
#[cfg(not(all(loom, test)))]
use std::sync::atomic::{AtomicU8, Ordering};

#[derive(Debug)]
pub(super) struct WakeState(AtomicU8);

impl WakeState {
    pub(super) fn new() -> WakeState {
        WakeState(AtomicU8::new(AWAKE))
    }

    /// Called by wakers. Returns whether the eventfd must be written.
    pub(super) fn notify(&self) -> bool {
        // Release pairs with the Acquire in `fall_asleep` and `wake_up`, so the proactor sees what was published
        // before.
        self.0.swap(NOTIFIED, Ordering::AcqRel) == SLEEPING
    }

    /// Called by the proactor. Returns whether it may sleep, and consumes a pending notification.
    pub(super) fn fall_asleep(&self) -> bool {
        // Acquire on both outcomes pairs with the Release of `notify`.
        if self.0.compare_exchange(AWAKE, SLEEPING, Ordering::AcqRel, Ordering::Acquire).is_ok() {
            return true;
        }
        self.wake_up();
        false
    }

    /// Called by the proactor after it slept. Returns whether it was notified.
    pub(super) fn wake_up(&self) -> bool {
        // Acquire pairs with the Release of `notify`.
        self.0.swap(AWAKE, Ordering::AcqRel) == NOTIFIED
    }
}

const AWAKE: u8 = 0;
const SLEEPING: u8 = 1;
const NOTIFIED: u8 = 2;

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn notification_before_sleep_forbids_it_once() {
        let wake_state = WakeState::new();
        assert!(!wake_state.notify(), "not sleeping: no system call");
        assert!(!wake_state.fall_asleep());
        assert!(wake_state.fall_asleep());
        assert!(wake_state.notify(), "sleeping: the eventfd is needed");
        assert!(!wake_state.notify(), "once is enough");
        assert!(wake_state.wake_up());
        assert!(wake_state.fall_asleep());
        assert!(!wake_state.wake_up());
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use loom::sync::atomic::AtomicU32;
    use loom::sync::{Arc, Notify};
    use loom::thread;

    use super::*;

    struct World {
        attention: WakeState,
        messages: AtomicU32,
        event: Notify,
    }

    fn publish_and_notify(world: &World) {
        world.messages.fetch_add(1, Ordering::Relaxed);
        if world.attention.notify() {
            world.event.notify();
        }
    }

    /// Two wakers each publish a message. The proactor must see both and must not miss a wakeup.
    #[test]
    fn no_wakeup_is_lost() {
        let mut model = loom::model::Builder::new();
        // Three preemptions expose every known bug of this kind and take seconds instead of minutes.
        model.preemption_bound = Some(3);
        model.check(|| {
            let (attention, messages) = (WakeState::new(), AtomicU32::new(0));
            let world = Arc::new(World { attention, messages, event: Notify::new() });
            let wakers =
                [world.clone(), world.clone()].map(|world| thread::spawn(move || publish_and_notify(&world)));
            while world.messages.load(Ordering::Relaxed) < 2 {
                // Every round sleeps or consumes a notification, which bounds the rounds. loom reports a lost wakeup as
                // a deadlock.
                if world.attention.fall_asleep() {
                    world.event.wait();
                    world.attention.wake_up();
                }
            }
            for waker in wakers {
                waker.join().expect("a waker");
            }
        });
    }
}
