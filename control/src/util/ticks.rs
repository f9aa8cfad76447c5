//! A common clock for the tasks that poll. Waking the runtime costs far more than a poll that finds nothing, so the tasks
//! of an idle node wake together.
use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// Sleeps until the next multiple of `period`, which may be less than a whole period away.
pub(crate) fn until_next(period: Duration) -> Sleep {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let periods = ORIGIN.elapsed().as_nanos() / period.as_nanos() + 1;
    sleep_until(*ORIGIN + Duration::from_nanos((periods * period.as_nanos()) as u64))
}
