//! The witness's network service: a datagram in, one out that says who answered, under which
//! term, and when by the rig's one clock.
//!
//! The moment is the answerer's own. So whether two sites answered at once does not depend on which
//! way was longer, nor on when the client was given the processor.
//!
//! The same over HTTP, at the same port: a page of JSON that says it for browsers and people.
//!
//! The address need not be on the machine yet: whoever opens the service's endpoint adds it later.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

use crate::clock::Mono;
use crate::limits::SWITCH_PRIORITY;
use crate::proc::real_time;
use crate::witness::beside;

/// Number of the probe, moment, term; the site's name follows.
const HEAD: usize = 24;
/// Longest name of a site in an answer.
const MAX_NAME: usize = 40;
/// Digits of a term in its file.
const DIGITS: usize = 20;
/// Longest request or page.
const MAX_PAGE: u64 = 4096;
/// A client that says nothing for so long is let go, and so is a server.
const PAGE_PATIENCE: Duration = Duration::from_millis(50);
const BACKLOG: i32 = 64;

/// What came back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    #[serde(default)]
    pub(crate) number: u64,
    /// Nanoseconds of the machine's clock.
    pub(crate) at: Mono,
    pub(crate) term: u64,
    pub(crate) site: String,
}

impl Answer {
    fn write(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEAD + MAX_NAME);
        for number in [self.number, self.at.0, self.term] {
            bytes.extend(number.to_be_bytes());
        }
        bytes.extend(self.site.bytes().take(MAX_NAME));
        bytes
    }

    /// Nothing unless it is one.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let (head, site) = bytes.split_at_checked(HEAD)?;
        let mut numbers = head.chunks_exact(8).map(|b| b.try_into().map(u64::from_be_bytes));
        let mut next = || numbers.next()?.ok();
        let (number, at, term) = (next()?, Mono(next()?), next()?);
        Some(Self { number, at, term, site: std::str::from_utf8(site).ok()?.to_owned() })
    }
}

/// Answers on threads of its own from now on.
pub(super) fn start(at: &str, site: &str, term: u64, log: &Path) -> std::io::Result<()> {
    let bad = |e| std::io::Error::new(std::io::ErrorKind::InvalidInput, format!("{at}: {e}"));
    let at: SocketAddrV4 = at.parse().map_err(bad)?;
    let bound = |kind| {
        let socket = Socket::new(Domain::IPV4, kind, None)?;
        socket.set_freebind_v4(true)?;
        socket.set_reuse_address(true)?;
        socket.bind(&at.into()).map(|()| socket)
    };
    let socket = UdpSocket::from(bound(Type::DGRAM)?);
    let pages = bound(Type::STREAM)?;
    pages.listen(BACKLOG)?;
    set_term(log, term)?;
    serve_pages(pages.into(), site.to_owned(), File::open(beside(log, ".term"))?)?;
    let (term, site) = (File::open(beside(log, ".term"))?, site.to_owned());
    std::thread::Builder::new().name("answers".to_owned()).spawn(move || {
        real_time(SWITCH_PRIORITY);
        let mut bytes = [0; 8];
        loop {
            let Ok((8, from)) = socket.recv_from(&mut bytes) else { continue };
            let number = u64::from_be_bytes(bytes);
            let (term, at) = (read_term(&term), Mono::now());
            // A shut gate refuses it here.
            let _ = socket.send_to(&Answer { number, at, term, site: site.clone() }.write(), from);
        }
    })?;
    Ok(())
}

fn serve_pages(listener: TcpListener, site: String, term: File) -> std::io::Result<()> {
    std::thread::Builder::new().name("pages".to_owned()).spawn(move || {
        for stream in listener.incoming().flatten() {
            let answer = || Answer {
                number: 0,
                at: Mono::now(),
                term: read_term(&term),
                site: site.clone(),
            };
            // A client that went away, or that the gate keeps out, gets no page.
            let _ = give_page(stream, answer);
        }
    })?;
    Ok(())
}

fn give_page(mut stream: TcpStream, answer: impl Fn() -> Answer) -> std::io::Result<()> {
    stream.set_read_timeout(Some(PAGE_PATIENCE))?;
    let mut request = Vec::new();
    let mut bytes = [0; 512];
    while !request.ends_with(b"\r\n\r\n") && request.len() < MAX_PAGE as usize {
        match stream.read(&mut bytes)? {
            0 => return Ok(()),
            n => request.extend_from_slice(&bytes[..n]),
        }
    }
    let page = serde_json::to_string(&answer())? + "\n";
    let head = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n";
    write!(stream, "{head}Content-Length: {}\r\n\r\n{page}", page.len())
}

/// Asks for the page as a browser would, on a connection of its own.
pub(crate) fn page(service: SocketAddrV4) -> std::io::Result<Answer> {
    let mut stream = TcpStream::connect_timeout(&service.into(), PAGE_PATIENCE)?;
    stream.set_read_timeout(Some(PAGE_PATIENCE))?;
    write!(stream, "GET / HTTP/1.1\r\nHost: {service}\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.take(MAX_PAGE).read_to_string(&mut text)?;
    let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok(serde_json::from_str(body)?)
}

/// Notes the term that is answered, in one write.
pub(crate) fn set_term(log: &Path, term: u64) -> std::io::Result<()> {
    let options = OpenOptions::new().write(true).create(true).truncate(false).clone();
    options.open(beside(log, ".term"))?.write_all_at(format!("{term:0DIGITS$}").as_bytes(), 0)
}

fn read_term(file: &File) -> u64 {
    let mut digits = [0; DIGITS];
    let read = file.read_exact_at(&mut digits, 0);
    read.ok().and_then(|()| std::str::from_utf8(&digits).ok()?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_read_as_it_was_written_and_half_of_one_is_none() {
        let answer = Answer { number: 7, at: Mono(8), term: 9, site: "paris".to_owned() };
        let bytes = answer.write();
        assert_eq!(Answer::read(&bytes), Some(answer));
        assert_eq!(Answer::read(&bytes[..HEAD - 1]), None);
        assert_eq!(Answer::read(&[0xff; HEAD + 1]), None, "a name is text");
    }

    #[test]
    fn a_page_says_what_a_datagram_says() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let std::net::SocketAddr::V4(at) = listener.local_addr().unwrap() else { panic!("IPv4") };
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        set_term(&log, 9).unwrap();
        let term = File::open(beside(&log, ".term")).unwrap();
        serve_pages(listener, "paris".to_owned(), term).unwrap();
        let before = Mono::now();
        let answer = page(at).unwrap();
        assert_eq!((answer.term, answer.site.as_str()), (9, "paris"));
        assert!(answer.at >= before && answer.at <= Mono::now());
    }
}
