//! A pseudo-terminal with the size and the modes of the client's.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use russh::Pty;
use rustix::fs::{Mode, OFlags};
use rustix::pty::{self, OpenptFlags};
use rustix::termios::{self, InputModes, LocalModes, OptionalActions, OutputModes, SpecialCodeIndex, Termios, Winsize};

use crate::descriptor::Descriptor;

/// The value by which SSH says that a special character is not in use.
const NO_CHARACTER: u32 = 255;

pub(crate) struct Terminal {
    /// The value of `TERM`.
    pub kind: String,
    /// Closing it hangs up the session.
    pub outer: Descriptor,
    pub inner: OwnedFd,
}

impl Terminal {
    pub fn open(kind: &str, columns: u32, rows: u32, modes: &[(Pty, u32)]) -> io::Result<Self> {
        let outer = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
        pty::unlockpt(&outer)?;
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let inner = rustix::fs::open(pty::ptsname(&outer, [])?, flags, Mode::empty())?;
        let mut settings = termios::tcgetattr(&inner)?;
        modes.iter().for_each(|(mode, value)| set(&mut settings, *mode, *value));
        termios::tcsetattr(&inner, OptionalActions::Now, &settings)?;
        resize(&outer, columns, rows);
        Ok(Self { kind: kind.to_owned(), outer: Descriptor::new(outer)?, inner })
    }
}

pub(crate) fn resize(terminal: impl AsFd, columns: u32, rows: u32) {
    let [ws_col, ws_row] = [columns, rows].map(|count| u16::try_from(count).unwrap_or(u16::MAX));
    // Fails only if the session has ended.
    let _ = termios::tcsetwinsize(terminal, Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 });
}

/// Ignores the modes of serial lines, and those that Linux lacks.
fn set(settings: &mut Termios, mode: Pty, value: u32) {
    if let Some(index) = find(&CHARACTERS, mode) {
        settings.special_codes[index] = if value == NO_CHARACTER { 0 } else { u8::try_from(value).unwrap_or(0) };
    } else if let Some(flag) = find(&INPUT, mode) {
        settings.input_modes.set(flag, value != 0);
    } else if let Some(flag) = find(&LOCAL, mode) {
        settings.local_modes.set(flag, value != 0);
    } else if let Some(flag) = find(&OUTPUT, mode) {
        settings.output_modes.set(flag, value != 0);
    }
}

fn find<T: Copy>(table: &[(Pty, T)], mode: Pty) -> Option<T> {
    table.iter().find(|(it, _)| *it == mode).map(|(_, found)| *found)
}

/// Pairs the modes of SSH with the constants that have the same names.
macro_rules! same_names {
    ($kind:ident: $($name:ident)*) => { [$((Pty::$name, $kind::$name)),*] };
}

const CHARACTERS: [(Pty, SpecialCodeIndex); 14] = same_names!(SpecialCodeIndex:
    VINTR VQUIT VERASE VKILL VEOF VEOL VEOL2 VSTART VSTOP VSUSP VREPRINT VWERASE VLNEXT VDISCARD);
const INPUT: [(Pty, InputModes); 9] = same_names!(InputModes: ISTRIP INLCR IGNCR ICRNL IXON IXANY IXOFF IMAXBEL IUTF8);
const LOCAL: [(Pty, LocalModes); 11] =
    same_names!(LocalModes: ISIG ICANON ECHO ECHOE ECHOK ECHONL NOFLSH TOSTOP IEXTEN ECHOCTL ECHOKE);
const OUTPUT: [(Pty, OutputModes); 5] = same_names!(OutputModes: OPOST ONLCR OCRNL ONOCR ONLRET);
