//! Terminal control for `dwcp top`: raw mode and the alternate screen. The terminal is restored however the command
//! ends, even by a panic.
//!
//! `ratatui::Terminal` is not used, because its destructor panics if the terminal has been closed, and ratatui's panic
//! hook leaves the cursor hidden.
use std::fs::File;
use std::io::{BufWriter, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Mutex, PoisonError};

use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use ratatui::backend::{Backend, CrosstermBackend};
use ratatui::buffer::Buffer;
use ratatui::layout::{Rect, Size};
use ratatui::widgets::Widget;

use crate::exit::CliError;

/// The state to restore, taken by either `Drop` or the panic hook, whichever runs first.
static BEFORE: Mutex<Option<Before>> = Mutex::new(None);

struct Before {
    keyboard: OwnedFd,
    screen: OwnedFd,
    settings: Termios,
}

/// Owns the terminal until it is dropped.
pub(super) struct Terminal {
    screen: File,
    /// The frame that is on the screen.
    shown: Buffer,
}

impl Terminal {
    /// Enters raw mode and the alternate screen.
    pub(super) fn enter(keyboard: impl AsFd, screen: impl AsFd) -> Result<Self, CliError> {
        let failed =
            |error: std::io::Error| CliError::general(format!("the terminal cannot be used: {error}"));
        let settings = tcgetattr(&keyboard).map_err(|error| failed(error.into()))?;
        let mut raw = settings.clone();
        cfmakeraw(&mut raw);
        let clone = |file: &dyn AsFd| file.as_fd().try_clone_to_owned().map_err(failed);
        let before = Before { keyboard: clone(&keyboard)?, screen: clone(&screen)?, settings };
        let screen = clone(&screen)?;
        *BEFORE.lock().unwrap_or_else(PoisonError::into_inner) = Some(before);
        restore_when_panicking();
        let mut terminal = Self { screen: screen.into(), shown: Buffer::default() };
        tcsetattr(&keyboard, SetArg::TCSADRAIN, &raw).map_err(|error| failed(error.into()))?;
        terminal.screen.write_all(ENTER).map_err(failed)?;
        Ok(terminal)
    }

    /// Renders a widget over the whole screen, and writes the cells that differ from the previous frame.
    pub(super) fn draw(&mut self, widget: impl Widget, size: Size) -> Result<(), CliError> {
        let area = Rect::new(0, 0, size.width, size.height);
        let mut frame = Buffer::empty(area);
        widget.render(area, &mut frame);
        let mut backend = CrosstermBackend::new(BufWriter::new(&self.screen));
        let mut written = Ok(());
        if self.shown.area != area {
            self.shown = Buffer::empty(area);
            written = backend.clear();
        }
        let written = written
            .and_then(|()| backend.draw(self.shown.diff(&frame).into_iter()))
            .and_then(|()| Backend::flush(&mut backend));
        self.shown = frame;
        written.map_err(|error| CliError::general(format!("cannot draw: {error}")))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        restore();
    }
}

/// Restores the terminal. Idempotent.
fn restore() {
    let before = BEFORE.lock().unwrap_or_else(PoisonError::into_inner).take();
    let Some(Before { keyboard, screen, settings }) = before else { return };
    // Errors are ignored, because the terminal may be gone.
    drop(File::from(screen).write_all(LEAVE));
    let _ = tcsetattr(&keyboard, SetArg::TCSADRAIN, &settings);
}

/// A release build aborts without unwinding, so a panic hook restores the terminal. The panic message then appears on
/// the normal screen.
fn restore_when_panicking() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        restore();
        usual(panic);
    }));
}

/// Switches to the alternate screen and hides the cursor (xterm's private modes 1049 and 25).
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[2J";
const LEAVE: &[u8] = b"\x1b[?25h\x1b[?1049l";

#[cfg(test)]
mod tests {
    use super::*;
    use nix::pty::openpty;
    use nix::sys::termios::LocalFlags;
    use std::io::Read;

    fn is_raw(terminal: impl AsFd) -> bool {
        !tcgetattr(terminal).unwrap().local_flags.contains(LocalFlags::ICANON)
    }

    /// The output written to the screen, up to and including the restore sequence.
    fn seen(master: &mut File) -> String {
        let (mut text, mut bytes) = (Vec::new(), [0; 4096]);
        while !text.ends_with(LEAVE) {
            let count = master.read(&mut bytes).unwrap();
            text.extend_from_slice(&bytes[..count]);
        }
        String::from_utf8(text).unwrap()
    }

    /// A single test, because the saved terminal state and the panic hook are process-wide.
    #[test]
    fn the_terminal_is_restored_when_dropped_and_by_a_panic() {
        let pty = openpty(None, None).unwrap();
        let mut master = File::from(pty.master);
        {
            let mut terminal = Terminal::enter(&pty.slave, &pty.slave).unwrap();
            assert!(is_raw(&pty.slave));
            for text in ["one two", "one six"] {
                terminal.draw(text, Size::new(20, 2)).unwrap();
            }
        }
        assert!(!is_raw(&pty.slave));
        let text = seen(&mut master);
        assert!(text.contains("\x1b[?1049h") && text.contains("two") && text.contains("six"), "{text:?}");
        assert_eq!(text.matches("one").count(), 1, "unchanged cells are not redrawn: {text:?}");
        let terminal = std::mem::ManuallyDrop::new(Terminal::enter(&pty.slave, &pty.slave).unwrap());
        // As in a release build, no destructor runs.
        let panicked = std::panic::catch_unwind(|| panic!("intentional panic in a test"));
        assert!(panicked.is_err() && !is_raw(&pty.slave));
        assert!(seen(&mut master).contains("\x1b[?1049h"));
        drop(std::mem::ManuallyDrop::into_inner(terminal));
        drop(std::panic::take_hook());
    }
}
