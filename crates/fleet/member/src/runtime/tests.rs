//! Tests of timers, signals and cancellation.
use super::*;

fn runtime() -> Runtime {
    Runtime::new(Now { instant: Instant::now(), monotonic_ns: 0, uptime: Duration::ZERO, unix_ms: 0 })
}

/// Runs the tasks until none has a timer.
fn run(runtime: &Runtime) {
    loop {
        while runtime.run_one() {}
        let Some(instant) = runtime.next_timeout() else { return };
        let before = runtime.now();
        runtime.advance(Now { instant, uptime: before.uptime + (instant - before.instant), ..before });
    }
}

#[test]
fn a_timeout_cancels_the_timer_of_its_future() {
    let runtime = runtime();
    let own = runtime.clone();
    let mut task = runtime.spawn(async move {
        let result = own.timeout(Duration::from_millis(1500), own.sleep(Duration::from_secs(60))).await;
        own.tick(Duration::from_secs(1)).await;
        result
    });
    run(&runtime);
    assert_eq!(task.try_take(), Some(Err(TimedOut)));
    assert_eq!(runtime.now().uptime, Duration::from_secs(2));
}

#[test]
fn a_change_before_the_wait_wakes_it_once() {
    let runtime = runtime();
    let signal = Signal::default();
    let mut changes = signal.watch();
    signal.notify();
    signal.notify();
    let task = runtime.spawn(async move {
        changes.changed().await;
        changes.changed().await;
    });
    run(&runtime);
    assert!(!task.is_finished());
    signal.notify();
    run(&runtime);
    assert!(task.is_finished());
}

#[test]
fn shielded_work_outlasts_its_caller_but_not_the_core() {
    let runtime = runtime();
    let own = runtime.clone();
    let inner = runtime.clone();
    let caller =
        runtime.spawn(async move { own.shield(async move { inner.sleep(Duration::ZERO).await }).await });
    while runtime.run_one() {}
    drop(caller);
    while runtime.run_one() {}
    assert!(runtime.next_timeout().is_some());
    runtime.cancel_detached();
    assert_eq!(Rc::strong_count(&runtime.0), 1);
}
