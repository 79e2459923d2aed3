//! A device's command line or menu, over telnet, TLS, or the ssh server's login shell.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use super::send_response;
use crate::device::{MenuPosition, SharedDevice};
use crate::fault::DeviceFaultKind;

// Telnet command codes (RFC 854) and option codes (RFC 857 and 858).
const IAC: u8 = 255;
const WILL: u8 = 251;
const DO: u8 = 253;
const OPTION_ECHO: u8 = 1;
const OPTION_SUPPRESS_GO_AHEAD: u8 = 3;
/// Replaces a received LF on devices where only CR ends a line, so that the line then matches no
/// rule.
const ASCII_SUBSTITUTE: u8 = 0x1a;
/// Input is discarded for this long after a rule with `drops_input_after`. It is just below the 500
/// ms that `fence_apc` waits before it types again.
const INPUT_DROP_DURATION: Duration = Duration::from_millis(450);

pub(super) fn serve_connection(
    device: &SharedDevice,
    stream: impl Read + Write,
    is_telnet: bool,
) -> io::Result<()> {
    let (script, fault) = {
        let device = device.lock();
        (device.script.clone(), device.active_fault)
    };
    let newline = if fault == DeviceFaultKind::BareNewline { "\n" } else { "\r\n" };
    let only_cr_ends_line = script.only_cr_ends_line;
    let mut terminal =
        Terminal { stream, is_telnet, newline, only_cr_ends_line, previous_was_cr: false };
    if fault == DeviceFaultKind::SessionLimit {
        return terminal.write_text("Too many sessions.\n");
    }
    if is_telnet {
        terminal.negotiate_character_mode()?;
        for prompt in &script.login_prompts {
            terminal.write_text(prompt)?;
            while terminal.read_keypress()? != b'\n' {}
            terminal.write_text("\n")?;
        }
    }
    let greeting = device.lock().greeting();
    terminal.write_text(&greeting)?;
    let (mut position, mut line) = (MenuPosition::default(), String::new());
    let mut drop_input_until = Instant::now();
    loop {
        let key = terminal.read_keypress()?;
        if Instant::now() < drop_input_until {
            continue;
        }
        let is_line_end = key == b'\n';
        line.extend((!is_line_end).then_some(char::from(key)));
        let response = device.lock().respond_to_input(&mut position, line.trim(), !is_line_end);
        if response.is_none() && !is_line_end {
            continue;
        }
        if !script.no_echo {
            terminal.write_text(&format!("{line}\n"))?;
        }
        line.clear();
        // Start the period of dropped input before sending the response. Otherwise, on a loaded
        // host, it could start so late that even an agent that waits long enough loses keys.
        if response.as_ref().is_some_and(|response| response.drops_input_after) {
            drop_input_until = Instant::now() + INPUT_DROP_DURATION;
        }
        match response {
            Some(response) if !send_response(&mut terminal.stream, &response, newline)? => {
                return Ok(());
            }
            Some(_) => {}
            None => {
                let screen = device.lock().render_screen(&position).text();
                terminal.write_text(&screen)?;
            }
        }
    }
}

struct Terminal<S> {
    stream: S,
    is_telnet: bool,
    newline: &'static str,
    only_cr_ends_line: bool,
    previous_was_cr: bool,
}

impl<S: Read + Write> Terminal<S> {
    fn write_text(&mut self, text: &str) -> io::Result<()> {
        self.stream.write_all(text.replace('\n', self.newline).as_bytes())?;
        self.stream.flush()
    }

    fn read_byte(&mut self) -> io::Result<u8> {
        let mut octet = [0];
        self.stream.read_exact(&mut octet)?;
        Ok(octet[0])
    }

    /// In line mode, the telnet client would echo and edit lines itself.
    fn negotiate_character_mode(&mut self) -> io::Result<()> {
        self.stream.write_all(&[IAC, WILL, OPTION_SUPPRESS_GO_AHEAD, IAC, WILL, OPTION_ECHO])?;
        let mut last = [0; 3];
        while last != [IAC, DO, OPTION_ECHO] {
            last = [last[1], last[2], self.read_byte()?];
        }
        Ok(())
    }

    /// Skips telnet commands, and maps CR, LF, CR LF and CR NUL to a single LF. With
    /// `only_cr_ends_line`, a received LF becomes `ASCII_SUBSTITUTE` instead.
    fn read_keypress(&mut self) -> io::Result<u8> {
        loop {
            let octet = self.read_byte()?;
            if self.is_telnet && octet == IAC {
                if self.read_byte()? >= WILL {
                    self.read_byte()?;
                }
            } else if octet != 0 {
                match (std::mem::replace(&mut self.previous_was_cr, octet == b'\r'), octet) {
                    (_, b'\n') if self.only_cr_ends_line => return Ok(ASCII_SUBSTITUTE),
                    (true, b'\n') => {}
                    (_, b'\r') => return Ok(b'\n'),
                    _ => return Ok(octet),
                }
            }
        }
    }
}
