"""A strict double of Route 53 with the zone demo.test, and of EC2's metadata service.

The rules are those of the API reference that ships with botocore. botocore also signs each request
again, and writes each batch again. A request is refused if the results differ.

Each line of standard input is a command. The program answers it with one line.
"""
import json
import ssl
import sys
import threading
import xml.etree.ElementTree as ET
from datetime import datetime, timezone
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit
from xml.sax.saxutils import escape

import botocore.session
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.parsers import create_parser
from botocore.serialize import create_serializer

MODEL = botocore.session.get_session().get_service_model("route53")
CHANGE = MODEL.operation_model("ChangeResourceRecordSets")
LIST = MODEL.operation_model("ListResourceRecordSets")
NS = 'xmlns="https://route53.amazonaws.com/doc/2013-04-01/"'
TOKENS = {"WRITER": None, "READER": None, "ROLE": "session/token=="}

lock = threading.Lock()
zone = {
    ("demo.test.", "SOA"): (900, ["ns.test. admin.test. 1 7200 900 1209600 86400"]),
    ("www-2.demo.test.", "A"): (300, ["198.51.100.1"]),
    ("1.www.demo.test.", "A"): (300, ["198.51.100.2"]),
    ("zz.demo.test.", "TXT"): (300, ['"a neighbour"']),
}
faults, held, conflicts = [], [], 0


class Refusal(Exception):
    """Status, code and message."""


def order(key):
    return ".".join(reversed(key[0].rstrip(".").split("."))) + ".", key[1]


def page(query):
    start, most = order((query["name"], query.get("type", ""))), int(query["maxitems"])
    keys = sorted((key for key in zone if order(key) >= start), key=order)
    out = f"<ListResourceRecordSetsResponse {NS}><ResourceRecordSets>"
    for name, kind in keys[:most]:
        ttl, values = zone[name, kind]
        values = [escape(value) for value in values]
        data = "".join(f"<ResourceRecord><Value>{v}</Value></ResourceRecord>" for v in values)
        data = f"<TTL>{ttl}</TTL><ResourceRecords>{data}</ResourceRecords>".replace('"', "&quot;")
        if values == ["alias"]:
            data = "<AliasTarget><DNSName>balancer.test.</DNSName></AliasTarget>"
        out += f"<ResourceRecordSet><Name>{name}</Name><Type>{kind}</Type>{data}"
        out += "</ResourceRecordSet>"
    out += f"</ResourceRecordSets><IsTruncated>{json.dumps(len(keys) > most)}</IsTruncated>"
    for name, kind in keys[most:most + 1]:
        out += f"<NextRecordName>{name}</NextRecordName><NextRecordType>{kind}</NextRecordType>"
    out += f"<MaxItems>{most}</MaxItems></ListResourceRecordSetsResponse>"
    assert len(parse(out.encode(), LIST.output_shape)["ResourceRecordSets"]) == len(keys[:most])
    return out


def parse(body, shape):
    return create_parser("rest-xml").parse({"status_code": 200, "headers": {}, "body": body}, shape)


def apply(changes, strict=True):
    global zone, conflicts
    new = dict(zone)
    for one in changes:
        records = one["ResourceRecordSet"]
        key = records["Name"], records["Type"]
        data = records["TTL"], sorted(record["Value"] for record in records["ResourceRecords"])
        if not key[0].endswith(".demo.test.") or len(set(data[1])) < len(data[1]):
            raise Refusal(400, "InvalidChangeBatch", f"{key[0]} is not permitted in this zone")
        if new.pop(key, None) != {"DELETE": data, "CREATE": None}[one["Action"]] and strict:
            conflicts += 1
            raise Refusal(400, "InvalidChangeBatch", f"{key} does not have the expected values")
        if one["Action"] == "CREATE":
            new[key] = data
    zone = new


def change(path, body):
    batch = parse(body, CHANGE.input_shape)["ChangeBatch"]
    call = {"HostedZoneId": "ZDEMO", "ChangeBatch": batch}
    again = create_serializer("rest-xml").serialize_to_request(call, CHANGE)
    if (again["url_path"], ET.canonicalize(again["body"])) != (path, ET.canonicalize(body)):
        raise Refusal(400, "InvalidInput", "botocore writes this request differently")
    fault = faults.pop(0) if faults else None
    if fault in ("Throttling", "PriorRequestNotComplete"):
        raise Refusal(400, fault, "Try again")
    if fault == "503":
        raise Refusal(503, "ServiceUnavailable", "Nothing was changed")
    if fault == "hold":
        return held.append(batch["Changes"])
    apply(batch["Changes"], strict=fault != "lax")
    if fault == "500":
        raise Refusal(500, "InternalFailure", "The change was made all the same")
    if fault == "drop":
        return None
    return (f"<ChangeResourceRecordSetsResponse {NS}><ChangeInfo><Id>/change/C1</Id>"
            "<Status>PENDING</Status></ChangeInfo></ChangeResourceRecordSetsResponse>")


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm, wbufsize = "HTTP/1.1", True, -1

    def log_message(self, *_):
        pass

    def serve(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        try:
            with lock:
                status, text = 200, self.answer(body)
        except Refusal as refusal:
            status, code, message = refusal.args
            text = (f"<ErrorResponse {NS}><Error><Code>{code}</Code>"
                    f"<Message>{message}</Message></Error></ErrorResponse>")
        if text is None:
            self.close_connection = True
            return
        self.send_response(status)
        self.send_header("content-length", len(text))
        self.end_headers()
        self.wfile.write(text.encode())

    do_GET = do_POST = do_PUT = serve


class Route53(Handler):
    def signer(self, body):
        given, stamp = self.headers["authorization"], self.headers["x-amz-date"]
        who = given.split("Credential=")[1].split("/")[0]
        if who not in TOKENS or TOKENS[who] != self.headers["x-amz-security-token"]:
            raise Refusal(403, "InvalidClientTokenId", "Unknown key")
        age = datetime.now(timezone.utc) - datetime.strptime(stamp, "%Y%m%dT%H%M%S%z")
        request = AWSRequest(self.command, f"https://{self.headers['host']}{self.path}", data=body)
        request.context["timestamp"] = stamp
        auth = SigV4Auth(Credentials(who, "secret", TOKENS[who]), "route53", "us-east-1")
        auth._modify_request_before_signing(request)
        canonical = auth.canonical_request(request)
        signature = auth.signature(auth.string_to_sign(request, canonical), request)
        auth._inject_signature_to_request(request, signature)
        if request.headers["Authorization"] != given or abs(age.total_seconds()) > 300:
            raise Refusal(403, "SignatureDoesNotMatch", "Wrong\n" + canonical.replace("&", "&amp;"))
        return who

    def answer(self, body):
        who, url = self.signer(body), urlsplit(self.path)
        if url.path.rstrip("/") != LIST.http["requestUri"].format(Id="ZDEMO"):
            raise Refusal(404, "NoSuchHostedZone", "No such zone")
        if faults[:1] == ["close"]:
            del faults[0]
            return None
        if self.command == "GET":
            return page(dict(parse_qsl(url.query)))
        if who == "READER":
            raise Refusal(403, "AccessDenied", "This key may only read")
        return change(self.path, body)


class Metadata(Handler):
    def answer(self, _):
        if (self.command, self.path) == ("PUT", "/latest/api/token"):
            return self.headers["x-aws-ec2-metadata-token-ttl-seconds"] and "pass"
        if self.headers["x-aws-ec2-metadata-token"] != "pass":
            raise Refusal(401, "Unauthorized", "")
        key = {"AccessKeyId": "ROLE", "SecretAccessKey": "secret", "Token": TOKENS["ROLE"]}
        roles = "/latest/meta-data/iam/security-credentials/"
        return {roles: "site", roles + "site": json.dumps(key)}[self.path]


def command(verb, *words):
    if verb == "get":
        return " ".join(zone.get(words, (0, []))[1])
    if verb == "conflicts":
        return conflicts
    if verb == "put":
        zone[words[:2]] = 300, [" ".join(words[2:])]
    elif verb == "faults":
        faults[:] = words
    else:
        assert verb == "release"
        try:
            apply(held.pop(0))
        except Refusal:
            return "refused"
    return "done"


servers = [ThreadingHTTPServer(("127.0.0.1", 0), handler) for handler in (Route53, Metadata)]
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("ca.pem", "tls.key")
servers[0].socket = tls.wrap_socket(servers[0].socket, server_side=True)
for server in servers:
    threading.Thread(target=server.serve_forever, daemon=True).start()
print(*(server.server_port for server in servers), flush=True)
for line in sys.stdin:
    with lock:
        print(command(*line.split()), flush=True)
