//! Applies `--max-delete` to all batches of a day together.
use dwcp_abi::ipc::{BatchOutcome, NO_DELETE_LIMIT, WatchAnswer, WatchStart, strings};
use dwcp_fstree::Escaped;
use dwcp_sys::roots::memory::{Memory, RecentDeletions};

/// The limit of one watch.
pub(crate) struct DeletionLimit {
    limit: u64,
    recent: RecentDeletions,
    /// Names the watch in messages.
    source: String,
    is_exceeded: bool,
    /// An operator has accepted the waiting deletions, so the batches have no limit until one has made them.
    is_lifted: bool,
    /// The time at which the running batch was recorded, and its expected deletions.
    expected: (i64, i64),
    warning: Option<String>,
}

impl DeletionLimit {
    /// Returns `None` if the watch has no limit.
    ///
    /// # Errors
    /// A message for the user.
    pub(crate) fn new(start: &WatchStart<'_>, memory: Memory, now_s: i64) -> Result<Option<Self>, String> {
        if !start.deletes || start.max_delete == NO_DELETE_LIMIT {
            return Ok(None);
        }
        let recent = RecentDeletions::load(memory, &[start.sources.0, start.counterpart], now_s)
            .map_err(|error| format!("cannot read how many entries the watch has deleted: {error}"))?;
        let source = Escaped(strings(start.sources.0).flatten().next().unwrap_or_default()).to_string();
        let limit = start.max_delete;
        Ok(Some(Self {
            limit,
            recent,
            source,
            is_exceeded: false,
            is_lifted: false,
            expected: (0, 0),
            warning: None,
        }))
    }

    /// Returns the limit for a batch that may delete. Its `removals` are recorded first, because the watch may be killed
    /// before it learns the real number.
    pub(crate) fn begin(&mut self, now_s: i64, removals: usize) -> u64 {
        // The operator may have confirmed while the watch was stopped.
        self.is_lifted |= self.recent.is_confirmed();
        if self.is_lifted {
            return NO_DELETE_LIMIT;
        }
        let remaining = self.limit.saturating_sub(self.recent.count(now_s));
        self.expected = (now_s, remaining.min(removals as u64).cast_signed());
        let recorded = self.recent.add(now_s, self.expected.1);
        self.note(recorded);
        remaining
    }

    /// Handles the end of that batch.
    pub(crate) fn end(&mut self, now_s: i64, answer: WatchAnswer) {
        let (time_s, expected) = std::mem::take(&mut self.expected);
        let deleted = i64::try_from(answer.deleted).unwrap_or(i64::MAX);
        let recorded = if !self.is_lifted {
            self.recent.add(time_s, deleted - expected)
        } else if answer.outcome == BatchOutcome::Done || deleted > 0 {
            self.is_lifted = false;
            self.recent.reset(now_s)
        } else {
            // The confirmation expires unless it is used.
            self.is_lifted = self.recent.is_confirmed();
            Ok(())
        };
        self.note(recorded);
        match answer.outcome {
            BatchOutcome::OverMaxDelete => {
                self.is_exceeded = true;
                self.warning = Some(self.recent.refusal(self.limit, &self.source));
            }
            BatchOutcome::Done => self.is_exceeded = false,
            BatchOutcome::Partial | BatchOutcome::Failed | BatchOutcome::DestinationChanged => {}
        }
    }

    /// Returns true once when an operator has accepted the waiting deletions.
    pub(crate) fn poll_confirmation(&mut self) -> bool {
        let is_new = self.is_exceeded && !self.is_lifted && self.recent.is_confirmed();
        self.is_lifted |= is_new;
        is_new
    }

    pub(crate) fn take_warning(&mut self) -> Option<String> {
        self.warning.take()
    }

    fn note(&mut self, recorded: std::io::Result<()>) {
        if let Err(error) = recorded {
            self.warning =
                Some(format!("the deletions cannot be recorded, so a restart renews --max-delete: {error}"));
        }
    }
}
