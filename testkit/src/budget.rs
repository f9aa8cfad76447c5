//! Limits the number of daemons that one user's tests run on this machine at a time. The product's timers do not
//! stretch under load, so tests would otherwise fail because of their neighbours.
//!
//! A permit is a locked file, which the kernel releases however the test ends. A test waits only while it holds no
//! permit. Later requests are granted at once, even beyond the budget, because two tests could otherwise wait for each
//! other forever. Those permits still count, and delay the next test.
use std::cell::RefCell;
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::wait::{Wait, or_panic};

/// The right to run a number of daemons. A test's permits return to the budget when it has dropped all of them.
pub struct Permits {
    account: Arc<Mutex<Account>>,
    daemons: usize,
}

impl Permits {
    /// Takes permits for daemons that are about to start. A whole node needs two.
    #[track_caller]
    pub fn take(daemons: usize) -> Self {
        or_panic(Budget::of_machine().and_then(|budget| Self::take_from(&budget, daemons)))
    }

    /// Waits until the budget has room for all daemons of a test. Later calls of [`Self::take`] on this thread draw on
    /// the reservation.
    #[track_caller]
    pub fn reserve(daemons: usize) -> Self {
        Self { account: Arc::clone(&Self::take(daemons).account), daemons: 0 }
    }

    fn take_from(budget: &Budget, daemons: usize) -> Result<Self> {
        let account = match ACCOUNT.with_borrow(Weak::upgrade) {
            Some(account) => account,
            None => Arc::new(Mutex::new(Account { locks: budget.admit(daemons)?, used: 0 })),
        };
        ACCOUNT.set(Arc::downgrade(&account));
        account.lock().unwrap().draw(budget, daemons)?;
        Ok(Self { account, daemons })
    }
}

impl Drop for Permits {
    fn drop(&mut self) {
        self.account.lock().unwrap().used -= self.daemons;
    }
}

/// The permits of one test.
struct Account {
    locks: Vec<Lock>,
    used: usize,
}

impl Account {
    fn draw(&mut self, budget: &Budget, daemons: usize) -> Result<()> {
        let missing = (self.used + daemons).saturating_sub(self.locks.len());
        self.locks.extend(budget.lock_free_permits(missing)?);
        self.used += daemons;
        Ok(())
    }
}

thread_local! {
    /// The test harness runs each test on its own thread.
    static ACCOUNT: RefCell<Weak<Mutex<Account>>> = const { RefCell::new(Weak::new()) };
}

/// A directory with one file for each permit, numbered from 0 without gaps.
struct Budget {
    directory: PathBuf,
    daemons_max: usize,
    wait: Wait,
}

impl Budget {
    fn of_machine() -> Result<Self> {
        let daemons_max = match std::env::var("DWCP_TEST_DAEMONS") {
            Ok(text) => (text.trim().parse().ok().filter(|count| *count > 0))
                .with_context(|| format!("DWCP_TEST_DAEMONS is '{text}'; set it to a positive number"))?,
            Err(_) => DAEMONS_PER_CPU * std::thread::available_parallelism().map_or(1, usize::from),
        };
        let directory = std::env::temp_dir().join(format!("dwcp-test-permits-{}", nix::unistd::geteuid()));
        fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        Ok(Self { directory, daemons_max, wait: Wait::up_to(ADMISSION_TIMEOUT) })
    }

    fn admit(&self, daemons: usize) -> Result<Vec<Lock>> {
        // Only the test at the head of the queue may take permits, or small tests would keep overtaking a large one.
        let queue = self.open("queue")?;
        queue.lock().context("lock the queue")?;
        let _head = Lock(queue);
        self.wait.try_until(&format!("other tests leave room for {daemons} daemons"), || {
            let taken = self.count_taken();
            // A test that exceeds the whole budget runs alone.
            taken == 0 || taken + daemons <= self.daemons_max
        })?;
        self.lock_free_permits(daemons)
    }

    fn count_taken(&self) -> usize {
        let files = (0..).map_while(|number: usize| File::open(self.directory.join(number.to_string())).ok());
        files.map(Lock::try_new).filter(Option::is_none).count()
    }

    fn lock_free_permits(&self, count: usize) -> Result<Vec<Lock>> {
        let files = (0..PERMITS_MAX).map(|number| self.open(&number.to_string()));
        files.filter_map(|file| file.map(Lock::try_new).transpose()).take(count).collect()
    }

    fn open(&self, name: &str) -> Result<File> {
        let path = self.directory.join(name);
        File::options().create(true).append(true).open(&path).with_context(|| path.display().to_string())
    }
}

struct Lock(File);

impl Lock {
    fn try_new(file: File) -> Option<Self> {
        file.try_lock().ok().map(|()| Self(file))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // A child between fork and exec shares the lock, so closing the file may not release it at once (flock(2)).
        // If this call fails, closing releases it a little later.
        drop(self.0.unlock());
    }
}

/// Most daemons of a test are idle most of the time.
const DAEMONS_PER_CPU: usize = 20;
const PERMITS_MAX: usize = 10_000;
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(900);

#[cfg(test)]
mod tests {
    use super::*;

    fn budget_of_four(directory: &tempfile::TempDir) -> Budget {
        Budget { directory: directory.path().into(), daemons_max: 4, wait: Wait::up_to(Duration::ZERO) }
    }

    fn admits_another_test(budget: &Budget, daemons: usize) -> bool {
        std::thread::scope(|scope| {
            scope.spawn(|| Permits::take_from(budget, daemons).is_ok()).join().unwrap()
        })
    }

    #[test]
    fn a_test_is_admitted_only_if_its_daemons_fit_or_it_is_alone() {
        let directory = tempfile::tempdir().unwrap();
        let budget = budget_of_four(&directory);
        let first = Permits::take_from(&budget, 2).unwrap();
        assert!(admits_another_test(&budget, 2));
        assert!(!admits_another_test(&budget, 3));
        drop(first);
        assert!(admits_another_test(&budget, 9));
    }

    #[test]
    fn an_admitted_test_never_waits_and_reuses_its_permits() {
        let directory = tempfile::tempdir().unwrap();
        let budget = budget_of_four(&directory);
        let _first = Permits::take_from(&budget, 3).unwrap();
        for _ in 0..2 {
            let _second = Permits::take_from(&budget, 3).unwrap();
            assert_eq!(budget.count_taken(), 6);
            assert!(!admits_another_test(&budget, 1));
        }
    }
}
