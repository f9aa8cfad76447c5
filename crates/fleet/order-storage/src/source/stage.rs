//! A pipeline stage: state that must take its input in order, but may do so beside the thread that produces the input.
use dwcp_fstree::{Operation, Task, Window};

/// The state, or the task that is updating it.
pub(super) enum Stage<T> {
    Idle(T),
    Busy(Task<T>),
}

impl<T: Send + 'static> Stage<T> {
    /// Waits for the previous update, and starts this one.
    pub(super) fn update(self, window: &Window, update: impl FnOnce(&mut T) + Send + 'static) -> Self {
        let mut state = self.finish();
        Self::Busy(window.spawn(Operation::Hash, move || {
            update(&mut state);
            state
        }))
    }

    /// Waits for the last update.
    pub(super) fn finish(self) -> T {
        match self {
            Self::Idle(state) => state,
            Self::Busy(task) => task.wait(),
        }
    }
}
