"""alert-sink.py FOLDER: receives mail, web requests and syslog messages on loopback.

It appends what arrives to FOLDER/mail, FOLDER/web and FOLDER/syslog. It prints its three ports,
and ends with its standard input. The web server answers 503 while FOLDER/broken exists.
"""
import asyncio
import http.server
import pathlib
import socketserver
import sys
import threading

from aiosmtpd.smtp import SMTP

FOLDER = pathlib.Path(sys.argv[1])
ANY = ("127.0.0.1", 0)


def keep(name, data):
    with open(FOLDER / name, "ab") as file:
        file.write(data + b"\n")


class Mail:
    async def handle_DATA(self, _server, _session, mail):
        keep("mail", f"RCPT {' '.join(mail.rcpt_tos)}\n".encode() + mail.content)
        return "250 OK"


class Web(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        works = self.headers["X-Key"] == 'a"b\\c' and not (FOLDER / "broken").exists()
        if works:
            keep("web", body)
        self.send_response_only(204 if works else 503)
        self.end_headers()


loop = asyncio.new_event_loop()
mail = loop.run_until_complete(loop.create_server(lambda: SMTP(Mail(), hostname="sink"), *ANY))
web = socketserver.TCPServer(ANY, Web)
syslog = socketserver.UDPServer(ANY, lambda request, *_: keep("syslog", request[0]))
for serve in loop.run_forever, web.serve_forever, syslog.serve_forever:
    threading.Thread(target=serve, daemon=True).start()
print(*(one.getsockname()[1] for one in (mail.sockets[0], web.socket, syslog.socket)), flush=True)
sys.stdin.read()
