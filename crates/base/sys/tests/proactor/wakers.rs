//! Wakers, doorbells and timeouts end a sleep.
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use dwcp_sys::proactor::{Errno, Wait};
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::proactor::rig::{Rig, on_every_backend};

on_every_backend!(
    waker_ends_sleep,
    waker_before_sleep_is_not_lost,
    doorbell_rings_again_and_again,
    doorbell_can_be_silenced,
    turn_times_out,
);

fn waker_ends_sleep(rig: &mut Rig) {
    let (sender, receiver) = std::sync::mpsc::channel();
    let waker = rig.proactor.waker();
    let thread = std::thread::spawn(move || {
        for number in 0..1000u32 {
            sender.send(number).expect("send");
            waker.wake();
        }
    });
    let mut next = 0;
    while next < 1000 {
        let count = rig.turn(Wait::Forever);
        assert_eq!(count, 0, "a waker makes no completion");
        while let Ok(number) = receiver.try_recv() {
            assert_eq!(number, next);
            next += 1;
        }
    }
    thread.join().expect("waker");
}

fn waker_before_sleep_is_not_lost(rig: &mut Rig) {
    rig.settle();
    for _ in 0..3 {
        rig.proactor.waker().wake();
        rig.turn(Wait::Forever);
    }
}

fn doorbell_rings_again_and_again(rig: &mut Rig) {
    let event = EventFd::from_flags(EfdFlags::EFD_NONBLOCK).expect("eventfd");
    let fd = event.as_fd().try_clone_to_owned().expect("dup");
    rig.proactor.doorbell(fd, 5).expect("a free place");
    for _ in 0..50 {
        event.write(1).expect("ring");
        assert_eq!(rig.await_token(5), Ok(1));
        rig.settle();
        assert!(rig.early.is_empty(), "one ring, one completion");
    }
}

fn doorbell_can_be_silenced(rig: &mut Rig) {
    for round in 0..100 {
        let event = EventFd::new().expect("eventfd");
        let fd = event.as_fd().try_clone_to_owned().expect("dup");
        rig.proactor.doorbell(fd, round).expect("a free place");
        if round % 2 == 0 {
            rig.settle();
        }
        rig.proactor.cancel(round);
        assert_eq!(rig.await_token(round), Err(Errno::ECANCELED));
        event.write(1).expect("ring");
        rig.settle();
        assert!(rig.early.is_empty());
    }
}

fn turn_times_out(rig: &mut Rig) {
    rig.settle();
    let before = Instant::now();
    assert_eq!(rig.turn(Wait::Until(Duration::from_millis(5))), 0);
    assert!(before.elapsed() >= Duration::from_millis(5));
    assert_eq!(rig.turn(Wait::Now), 0);
}
