# Notes what an agent and its device say to each other, and prints that as one line "Tap: JSON".
# It listens where the agent hands text to a terminal, a tool or an HTTP library. So it sees the
# clear text of ssh and TLS, and the agent still checks keys and certificates itself.
import atexit
import http.client
import io
import json
import shlex
import subprocess
import urllib.parse

import pexpect
import pycurl

# An answer on a terminal has ended after a silence of this many seconds.
QUIET = 0.3
events, output = [], os.fdopen(os.dup(1), "w")
atexit.register(lambda: print("\nTap:", json.dumps(events), file=output, flush=True))


def text(value):
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else value or ""


def note(kind, **fields):
    events.append({kind: fields})


def around(owner, name):
    """Replaces a function. The new one gets the old one as its first argument."""
    old = getattr(owner, name)
    return lambda new: setattr(owner, name, lambda *a, **k: new(old, *a, **k))


read_terminal = pexpect.spawn.read_nonblocking


def drain(terminal):
    """An agent stops reading where it finds its word. The rest belongs to the same answer."""
    for _ in range(100):
        try:
            terminal.unread += read_terminal(terminal, 65536, QUIET)
        except (pexpect.TIMEOUT, pexpect.EOF, ValueError):
            break
    note("received", text=text(terminal.unread[terminal.noted :]))
    terminal.noted = len(terminal.unread)


@around(pexpect.spawn, "__init__")
def _(old, terminal, command, *more, **options):
    old(terminal, command, *more, **options)
    terminal.unread, terminal.noted = terminal.string_type(), 0
    note("terminal", program=os.path.basename(text(terminal.args[0])))


@around(pexpect.spawn, "read_nonblocking")
def _(old, terminal, size=1, timeout=-1):
    if not terminal.unread:
        got = old(terminal, size, timeout)
        note("received", text=text(got))
        return got
    got, terminal.unread = terminal.unread[:size], terminal.unread[size:]
    terminal.noted = len(terminal.unread)
    return got


@around(pexpect.spawn, "send")
def _(old, terminal, sent):
    drain(terminal)
    note("sent", text=text(sent))
    return old(terminal, sent)


@around(pexpect, "run")
def _(old, command, **options):
    before = len(events)
    result = old(command, **options)
    del events[before:]
    answer, status = result if isinstance(result, tuple) else (result, 0)
    note("tool", args=shlex.split(command), status=status, output=text(answer))
    return result


@around(subprocess.Popen, "communicate")
def _(old, process, *more, **options):
    result = old(process, *more, **options)
    words = shlex.split(process.args) if isinstance(process.args, str) else list(process.args)
    if words[:2] == ["sh", "-c"]:  # a pipeline that ends with the tool
        words = shlex.split(words[2].strip("()").rpartition("|")[2])
    note("tool", args=words, status=process.returncode, output=text(result[0] or result[1]))
    return result


def note_http(secure, sent, status, headers, answer):
    head, _, body = text(sent).partition("\r\n\r\n")
    lines = head.split("\r\n")
    hosts = [line[5:].strip() for line in lines if line.lower().startswith("host:")]
    request = lines[0].rpartition(" ")[0] + " " + body.replace("\r", "").replace("\n", "")
    note(
        "http",
        secure=secure,
        host=urllib.parse.urlsplit("//" + "".join(hosts[:1])).hostname or "",
        request=urllib.parse.unquote(request).rstrip(),
        status=status,
        headers=headers,
        response=text(answer),
    )


class Curl(pycurl.Curl):
    def setopt(self, option, value):
        if option in (pycurl.WRITEFUNCTION, pycurl.WRITEDATA):
            self.tapped = getattr(value, "write", value)
        super().setopt(option, value)

    def perform(self):
        seen, answer = {}, []

        def observe(kind, octets):
            seen[kind] = seen.get(kind, b"") + octets

        def write(octets):
            answer.append(octets)
            return getattr(self, "tapped", len)(octets)

        super().setopt(pycurl.VERBOSE, 1)
        super().setopt(pycurl.DEBUGFUNCTION, observe)
        super().setopt(pycurl.WRITEFUNCTION, write)
        super().perform()
        sent = seen.get(pycurl.INFOTYPE_HEADER_OUT, b"") + seen.get(pycurl.INFOTYPE_DATA_OUT, b"")
        note_http(
            self.getinfo(pycurl.EFFECTIVE_URL).lower().startswith("https"),
            sent,
            self.getinfo(pycurl.RESPONSE_CODE),
            text(seen.get(pycurl.INFOTYPE_HEADER_IN)).splitlines(),
            b"".join(answer),
        )


pycurl.Curl = Curl


@around(http.client.HTTPConnection, "putheader")
def _(old, connection, name, *values):
    # A compressed answer would be unreadable in the file.
    old(connection, name, *(["identity"] if text(name).lower() == "accept-encoding" else values))


@around(http.client.HTTPConnection, "send")
def _(old, connection, octets):
    if isinstance(octets, bytes):
        connection.tapped = getattr(connection, "tapped", b"") + octets
    old(connection, octets)


@around(http.client.HTTPConnection, "getresponse")
def _(old, connection):
    response = old(connection)
    answer = response.read()
    # The agent must be able to read it, too.
    response.fp, response.chunked, response.length = io.BytesIO(answer), False, len(answer)
    del response.headers["Transfer-Encoding"]
    headers = ["%s: %s" % pair for pair in response.getheaders()]
    note_http(connection.default_port == 443, connection.tapped, response.status, headers, answer)
    connection.tapped = b""
    return response
