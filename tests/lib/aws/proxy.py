"""HTTP proxy in front of moto: parses raw requests and encodes responses in AWS's two protocols."""

import http.client
import json
import re
import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, unquote
from xml.sax.saxutils import escape

from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from lib.aws.metadata import secret_of
from lib.aws.template import ACCOUNT, REGION

_PROOF = re.compile(r"Credential=([^/]+)/\d{8}/([^/]+)/([^/]+)/aws4_request, ?SignedHeaders=([^,]+), ?Signature=(\w+)")


@dataclass(frozen=True)
class Reply:
    status: int
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict)


class Call:
    def __init__(self, method: str, path: str, headers: Mapping[str, str], body: bytes) -> None:
        self.method, self.path, self.body = method, path, body
        self.headers = {name.lower(): value for name, value in headers.items()}
        proof = _PROOF.search(self.headers.get("authorization", ""))
        self.key_id, self.region, self.service, self._signed, self._signature = proof.groups() if proof else [""] * 5
        self.is_json = "x-amz-target" in self.headers

    @cached_property
    def members(self) -> dict[str, Any]:
        if self.service == "s3":
            return {"Action": {"GET": "GetObject", "PUT": "PutObject"}.get(self.method, self.method)}
        return json.loads(self.body) if self.is_json else dict(parse_qsl(self.body.decode(), keep_blank_values=True))

    @property
    def action(self) -> str:
        return self.headers["x-amz-target"].rpartition(".")[2] if self.is_json else self.members.get("Action", "")

    def is_well_signed(self) -> bool:
        """Verify the signature with botocore's signer."""
        signed = {name: self.headers[name] for name in self._signed.split(";")}
        request = AWSRequest(self.method, f"http://{self.headers['host']}{self.path}", signed, self.body)
        request.context["timestamp"] = self.headers["x-amz-date"]
        kind = S3SigV4Auth if self.service == "s3" else SigV4Auth
        signer = kind(Credentials(self.key_id, secret_of(self.key_id)), self.service, REGION)
        proof = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
        return proof == self._signature and "x-amz-security-token" in signed

    def required_permissions(self) -> list[tuple[str, str]]:
        """Return the actions and resources that a policy must allow, as AWS's authorization reference has them."""
        action, asked, ours = f"{self.service}:{self.action}", self.members, f"{REGION}:{ACCOUNT}"
        if self.service == "s3":
            return [(action, f"arn:aws:s3:::{unquote(self.path[1:])}")]
        if self.service == "ssm":
            actions = [action, *(["ssm:AddTagsToResource"] if "Tags" in asked else [])]
            names = asked.get("Names") or [asked.get("Name") or asked["Path"]]
            return [(each, f"arn:aws:ssm:{ours}:parameter{name}") for each in actions for name in names]
        if self.service == "autoscaling":
            group = f"autoScalingGroup:1:autoScalingGroupName/{asked.get('AutoScalingGroupName')}"
            return [(action, f"arn:aws:autoscaling:{ours}:{group}")]
        return [(action, asked.get("StackName", "*"))]

    def answer(self, result: object) -> Reply:
        if self.is_json:
            return Reply(200, json.dumps(result).encode())
        return Reply(200, _xml({f"{self.action}Response": {f"{self.action}Result": result}}).encode())

    def error(self, code: str, message: str, status: int = 400) -> Reply:
        if self.is_json:
            return Reply(status, json.dumps({"__type": code, "message": message}).encode())
        error = {"Error": {"Code": code, "Message": message}}
        wrapped = {"s3": error, "ec2": {"Response": {"Errors": error}}}.get(self.service, {"ErrorResponse": error})
        return Reply(status, _xml(wrapped).encode())

    def forward(self, port: int) -> Reply:
        line = http.client.HTTPConnection("127.0.0.1", port, timeout=100)
        try:
            headers = {name: value for name, value in self.headers.items() if name not in ("host", "expect")}
            line.request(self.method, self.path, self.body, headers)
            response = line.getresponse()
            own = ("connection", "content-length", "date", "server", "transfer-encoding")
            return Reply(
                response.status, response.read(), {n: v for n, v in response.getheaders() if n.lower() not in own}
            )
        finally:
            line.close()


def _xml(part: object) -> str:
    if isinstance(part, dict):
        return "".join(f"<{key}>{_xml(value)}</{key}>" for key, value in part.items())
    return "".join(_xml({"member": each}) for each in part) if isinstance(part, list) else escape(str(part))


class Proxy(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, host: str, serve: Callable[[Call], Reply]) -> None:
        super().__init__((host, 0), _Handler)
        self.serve = serve


class _Handler(BaseHTTPRequestHandler):
    server: Proxy
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def _serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        call = Call(self.command, self.path, dict(self.headers), body)
        try:
            reply = self.server.serve(call)
        except Exception:  # noqa: BLE001, the caller fails with it
            reply = call.error("TheMockHasFailed", traceback.format_exc())
        self.send_response(reply.status)
        for name, value in {**reply.headers, "Content-Length": str(len(reply.body)), "Connection": "close"}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(reply.body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _serve

    def log_message(self, *_: object) -> None:
        pass
