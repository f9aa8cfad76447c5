//! Tests of the window, with real threads and with modelled storage.
use std::sync::Condvar;
use std::sync::mpsc::channel;

use super::width::{Sample, Width};
use super::*;

fn window(width_max: usize, cores: usize) -> Window {
    Window(Arc::new(Pool::new(width_max, cores)))
}

/// The median width on storage that serves `channels` operations at a time.
fn settle(width: &mut Width, channels: usize, has_slept: bool) -> usize {
    let mut widths = Vec::new();
    for _ in 0..20_000 {
        let in_flight = width.current();
        let time = Duration::from_millis(1) * in_flight.max(channels) as u32 / channels as u32;
        width.add(Sample { round: width.round(), operations: 1, time, in_flight, has_slept });
        widths.push(in_flight);
    }
    widths.sort_unstable();
    widths[widths.len() / 2]
}

#[test]
fn the_width_follows_what_the_storage_can_serve() {
    let mut width = Width::new(64, 4);
    assert_eq!([1000, 1, 16, 2, 1000].map(|channels| settle(&mut width, channels, true)), [64, 1, 16, 2, 64]);
    assert_eq!(settle(&mut width, 1, false), 4, "cached data is spread over the cores");
}

#[test]
fn nested_batches_keep_their_order_and_stay_within_the_limit() {
    for width_max in [1, 5] {
        let window = window(width_max, 2);
        let in_flight = AtomicUsize::new(0);
        let call = |number| {
            assert!(in_flight.fetch_add(1, Ordering::SeqCst) < width_max);
            std::thread::sleep(Duration::from_micros(300));
            in_flight.fetch_sub(1, Ordering::SeqCst);
            number
        };
        let inner = |tens: u32| window.map(Operation::Read, (tens * 10..tens * 10 + 10).collect(), call);
        assert_eq!(window.map(Operation::List, (0..20).collect(), inner).concat(), Vec::from_iter(0..200));
    }
}

#[test]
fn the_items_of_a_batch_overlap() {
    let arrived = Mutex::new(0);
    let changed = Condvar::new();
    let meets_the_others = |()| {
        *lock(&arrived) += 1;
        changed.notify_all();
        *changed.wait_timeout_while(lock(&arrived), Duration::from_secs(30), |count| *count < 8).unwrap().0
    };
    assert_eq!(window(8, 2).map(Operation::Flush, vec![(); 8], meets_the_others), [8; 8]);
}

#[test]
fn a_stalled_thread_delays_no_other_task_and_a_dropped_task_never_runs() {
    let window = window(2, 2);
    let (release, stall) = channel::<()>();
    let (report, reports) = channel();
    let reporting = |name| {
        let report = report.clone();
        window.spawn(Operation::Read, move || report.send(name).unwrap())
    };
    let _stalled = window.spawn(Operation::Read, move || stall.recv());
    drop(reporting("dropped"));
    reporting("awaited").wait();
    let _last = reporting("queued");
    drop(release);
    assert_eq!(reports.iter().take(2).collect::<Vec<_>>(), ["awaited", "queued"]);
}

#[test]
fn a_new_mount_does_not_inherit_the_widths_of_its_device_number() {
    const DEVICE: u64 = u64::MAX;
    let first = Window::of(DEVICE);
    for _ in (0..1000).take_while(|_| !first.is_slow()) {
        first.map(Operation::List, vec![Duration::from_millis(5); 8], std::thread::sleep);
    }
    assert!(Window::of(DEVICE).is_slow());
    drop(first);
    assert!(!Window::of(DEVICE).is_slow());
}
