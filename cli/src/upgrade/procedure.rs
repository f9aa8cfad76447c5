//! The order of the steps of an upgrade and of a rollback, and what follows if one fails.
//!
//! Neither procedure leaves control stopped. Only [`return_to_previous`] stops it, and [`roll_back`] starts it again
//! however that function ends.
use std::path::Path;

use super::dpkg::InstallError;
use crate::exit::CliError;

/// The actions on the host. The previous package and a backup of its state are already saved.
pub(super) trait Steps {
    fn note(&self, line: &str);
    fn install(&mut self, package: &Path) -> Result<(), InstallError>;
    fn install_previous(&mut self) -> Result<(), CliError>;
    /// Has systemd start each daemon that is not running, and does not wait.
    fn start_daemons(&mut self) -> Result<(), CliError>;
    /// Stops control. The dataplane continues its transfers.
    fn stop_control(&mut self) -> Result<(), CliError>;
    /// Has the installed control convert the database to the previous version's schema.
    fn downgrade_database(&mut self) -> Result<(), CliError>;
    fn restore_backup(&mut self) -> Result<(), CliError>;
    /// Starts both daemons if necessary, and waits until the node is as healthy as it was before the upgrade.
    async fn await_health(&mut self) -> Result<(), CliError>;
    /// Whether control is running and answers.
    async fn is_control_up(&mut self) -> bool;
}

/// How an upgrade ended.
#[derive(Debug)]
pub(super) enum Outcome {
    Upgraded,
    /// dpkg installed nothing for this reason, and the node was not touched.
    Unchanged(CliError),
    /// The new version failed for this reason, and the previous one runs again.
    RolledBack(CliError),
    /// Neither version is healthy.
    Stranded {
        cause: CliError,
        rollback: CliError,
    },
}

pub(super) async fn upgrade(steps: &mut impl Steps, package: &Path) -> Outcome {
    steps.note("installing the new package");
    let result = match steps.install(package) {
        Ok(()) => {
            steps.note("waiting until the node is healthy");
            steps.await_health().await
        }
        // A rollback would stop a healthy control, and dpkg would probably refuse the previous package too.
        Err(InstallError::Unchanged(cause)) => return Outcome::Unchanged(cause),
        Err(InstallError::Incomplete(cause)) => Err(cause),
    };
    let Err(cause) = result else { return Outcome::Upgraded };
    steps.note(&format!("{}\nrolling back", cause.message));
    match roll_back(steps).await {
        Ok(()) => Outcome::RolledBack(cause),
        Err(rollback) => Outcome::Stranded { cause, rollback },
    }
}

pub(super) async fn roll_back(steps: &mut impl Steps) -> Result<(), CliError> {
    let Err(failure) = return_to_previous(steps).await else { return Ok(()) };
    // The installed version may work although a step failed. If the database was converted, a newer control migrates it
    // again.
    let state = match steps.start_daemons() {
        Ok(()) => "systemd was told to start the installed daemons".to_owned(),
        Err(error) => format!("control may be stopped, because {}", error.message),
    };
    Err(CliError::new(failure.code, format!("{}; {state}", failure.message)))
}

/// The backup is the last resort, because it lacks the transfers that were accepted since the upgrade began.
async fn return_to_previous(steps: &mut impl Steps) -> Result<(), CliError> {
    steps.stop_control()?;
    let downgraded = steps.downgrade_database();
    steps.note("installing the previous package");
    steps.install_previous()?;
    let health = steps.await_health().await;
    // A control that cannot convert the database may never have changed it, so the previous version tries it first.
    let (Err(why), Err(_)) = (downgraded, &health) else { return health };
    if steps.is_control_up().await {
        return health;
    }
    steps.note(&format!(
        "the database was not converted ({}); restoring the backup, which lacks transfers that were started after it",
        why.message
    ));
    steps.stop_control()?;
    steps.restore_backup()?;
    steps.note("if `dwcp transfers` or `dwcp watches` lists paused work, continue it with their `resume ID`");
    steps.await_health().await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the steps. Each entry of `failing` makes one call of that step fail.
    struct Script {
        failing: Vec<&'static str>,
        done: Vec<&'static str>,
    }

    impl Script {
        fn step(&mut self, name: &'static str) -> Result<(), CliError> {
            self.done.push(name);
            match self.failing.iter().position(|step| *step == name) {
                Some(index) => Err(CliError::general(self.failing.remove(index))),
                None => Ok(()),
            }
        }
    }

    impl Steps for Script {
        fn note(&self, _: &str) {}

        fn install(&mut self, _: &Path) -> Result<(), InstallError> {
            if self.failing.contains(&"refused") {
                return self.step("refused").map_err(InstallError::Unchanged);
            }
            self.step("new").map_err(InstallError::Incomplete)
        }

        fn start_daemons(&mut self) -> Result<(), CliError> {
            self.step("start")
        }

        fn install_previous(&mut self) -> Result<(), CliError> {
            self.step("old")
        }

        fn stop_control(&mut self) -> Result<(), CliError> {
            self.step("stop")
        }

        fn downgrade_database(&mut self) -> Result<(), CliError> {
            self.step("downgrade")
        }

        fn restore_backup(&mut self) -> Result<(), CliError> {
            self.step("restore")
        }

        async fn await_health(&mut self) -> Result<(), CliError> {
            self.step("health")
        }

        async fn is_control_up(&mut self) -> bool {
            self.step("up").is_ok()
        }
    }

    #[tokio::test]
    async fn each_failure_takes_the_least_destructive_way_back() {
        for (failing, expected, outcome) in [
            ("", "new health", "Upgraded"),
            ("new", "new stop downgrade old health", "RolledBack"),
            ("health", "new health stop downgrade old health", "RolledBack"),
            ("new downgrade", "new stop downgrade old health", "RolledBack"),
            ("new downgrade health up", "new stop downgrade old health up stop restore health", "RolledBack"),
            ("refused", "refused", "Unchanged"),
            ("new downgrade health", "new stop downgrade old health up start", "Stranded"),
            ("health health", "new health stop downgrade old health start", "Stranded"),
            ("new old", "new stop downgrade old start", "Stranded"),
        ] {
            let mut script = Script { failing: failing.split(' ').collect(), done: Vec::new() };
            let found = format!("{:?}", upgrade(&mut script, Path::new("new.deb")).await);
            assert_eq!(script.done.join(" "), expected, "{failing}");
            assert!(found.starts_with(outcome), "{failing}: {found}");
        }
    }

    #[tokio::test]
    async fn no_combination_of_failures_leaves_control_stopped() {
        let steps = ["new", "old", "stop", "downgrade", "restore", "up", "health", "health", "health"];
        for combination in 0..1_u32 << steps.len() {
            let is_failing = |index: &usize| combination >> index & 1 == 1;
            let failing: Vec<&str> = (0..steps.len()).filter(is_failing).map(|index| steps[index]).collect();
            let mut script = Script { failing: failing.clone(), done: Vec::new() };
            upgrade(&mut script, Path::new("new.deb")).await;
            // Waiting for health starts the daemons too.
            let last = script.done.iter().rfind(|step| ["stop", "start", "health"].contains(step));
            assert_ne!(last, Some(&"stop"), "{failing:?}: {:?}", script.done);
        }
    }
}
