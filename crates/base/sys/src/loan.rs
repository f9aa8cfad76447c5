//! Lends a closure that borrows from the stack to threads that already exist. [`std::thread::scope`] allows that only for
//! new threads.
use std::sync::{Arc, PoisonError, RwLock};

/// The right to call a lent closure. It may outlive the loan.
#[derive(Clone)]
pub struct Loan(Arc<RwLock<Option<&'static (dyn Fn() + Sync)>>>);

impl Loan {
    /// Calls the closure, unless the loan has ended or is ending.
    pub fn call(&self) {
        if let Ok(lent) = self.0.try_read()
            && let Some(work) = *lent
        {
            work();
        }
    }
}

impl std::fmt::Debug for Loan {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Loan")
    }
}

/// Lends `work` while `body` runs, and then waits for the calls that have started.
#[expect(unsafe_code, reason = "the borrow checker cannot see the end of a loan")]
pub fn lend<R>(work: &(dyn Fn() + Sync), body: impl FnOnce(&Loan) -> R) -> R {
    // SAFETY: The reference is used only under the read lock. `Lender` removes it under the write lock before this
    // function returns or unwinds.
    let unbounded = unsafe { std::mem::transmute::<&(dyn Fn() + Sync), &'static (dyn Fn() + Sync)>(work) };
    let lender = Lender(Loan(Arc::new(RwLock::new(Some(unbounded)))));
    body(&lender.0)
}

struct Lender(Loan);

impl Drop for Lender {
    fn drop(&mut self) {
        *self.0.0.write().unwrap_or_else(PoisonError::into_inner) = None;
    }
}
