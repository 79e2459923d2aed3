//! A device's command line or menu, over telnet, TLS, or the ssh server's login shell.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use super::send;
use crate::device::{Session, Shared};
use crate::fault::Kind;

// RFC 854.
const IAC: u8 = 255;
const WILL: u8 = 251;
const DO: u8 = 253;
const ECHO: u8 = 1;
const SUPPRESS_GO_AHEAD: u8 = 3;
/// ASCII's mark for a character that is invalid.
const SUBSTITUTE: u8 = 0x1a;
/// How long a rule with `deaf` loses keys. `fence_apc` waits for 500 ms.
const DEAF: Duration = Duration::from_millis(450);

pub(super) fn serve(device: &Shared, stream: impl Read + Write, telnet: bool) -> io::Result<()> {
    let (script, fault) = {
        let device = device.lock();
        (device.script.clone(), device.fault)
    };
    let newline = if fault == Kind::BareNewline { "\n" } else { "\r\n" };
    let only_return = script.only_return;
    let mut terminal = Terminal { stream, telnet, newline, only_return, after_return: false };
    if fault == Kind::SessionLimit {
        return terminal.show("Too many sessions.\n");
    }
    if telnet {
        terminal.negotiate()?;
        for question in &script.login {
            terminal.show(question)?;
            while terminal.key()? != b'\n' {}
            terminal.show("\n")?;
        }
    }
    let greeting = device.lock().greeting();
    terminal.show(&greeting)?;
    let (mut session, mut line) = (Session::default(), String::new());
    let mut hears_from = Instant::now();
    loop {
        let key = terminal.key()?;
        if Instant::now() < hears_from {
            continue;
        }
        let ended = key == b'\n';
        line.extend((!ended).then_some(char::from(key)));
        let answer = device.lock().hear(&mut session, line.trim(), !ended);
        if answer.is_none() && !ended {
            continue;
        }
        if !script.quiet {
            terminal.show(&format!("{line}\n"))?;
        }
        line.clear();
        // The time starts before the answer leaves, so load cannot hurt an agent that waits.
        if answer.as_ref().is_some_and(|answer| answer.deaf) {
            hears_from = Instant::now() + DEAF;
        }
        match answer {
            Some(answer) if !send(&mut terminal.stream, &answer, newline)? => return Ok(()),
            Some(_) => {}
            None => {
                let screen = device.lock().screen(&session).text();
                terminal.show(&screen)?;
            }
        }
    }
}

struct Terminal<S> {
    stream: S,
    telnet: bool,
    newline: &'static str,
    only_return: bool,
    after_return: bool,
}

impl<S: Read + Write> Terminal<S> {
    fn show(&mut self, text: &str) -> io::Result<()> {
        self.stream.write_all(text.replace('\n', self.newline).as_bytes())?;
        self.stream.flush()
    }

    fn octet(&mut self) -> io::Result<u8> {
        let mut octet = [0];
        self.stream.read_exact(&mut octet)?;
        Ok(octet[0])
    }

    /// Puts the client into character mode. It would echo and edit lines by itself otherwise.
    fn negotiate(&mut self) -> io::Result<()> {
        self.stream.write_all(&[IAC, WILL, SUPPRESS_GO_AHEAD, IAC, WILL, ECHO])?;
        let mut last = [0; 3];
        while last != [IAC, DO, ECHO] {
            last = [last[1], last[2], self.octet()?];
        }
        Ok(())
    }

    /// The next key. Each of CR, LF, CR LF and CR NUL is one LF.
    fn key(&mut self) -> io::Result<u8> {
        loop {
            let octet = self.octet()?;
            if self.telnet && octet == IAC {
                if self.octet()? >= WILL {
                    self.octet()?;
                }
            } else if octet != 0 {
                match (std::mem::replace(&mut self.after_return, octet == b'\r'), octet) {
                    (_, b'\n') if self.only_return => return Ok(SUBSTITUTE),
                    (true, b'\n') => {}
                    (_, b'\r') => return Ok(b'\n'),
                    _ => return Ok(octet),
                }
            }
        }
    }
}
