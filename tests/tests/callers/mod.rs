//! Debian's backup programs, first with rsync and then with DWCP under that name. Each one backs up, restores and
//! compares, and then meets an unreadable file and a full disk. `cargo xtask test --callers` installs and runs them.
mod back_in_time;
mod barman;
mod fpsync;
mod machine;
mod rsnapshot;
