"""A mock of EC2's instance metadata service (IMDSv2 only), with the listings that cloud-init walks through."""

import json
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from lib.aws.template import ACCOUNT, IMAGE, REGION


@dataclass(frozen=True)
class Instance:
    id: str
    role: str
    address: str
    public_address: str = ""
    zone: str = f"{REGION}a"
    size: str = "t3.medium"
    is_spot: bool = False
    user_data: str = ""
    public_key: str = ""
    stack: str = ""


def secret_of(key_id: str) -> str:
    return f"secret/of+{key_id}"


def tree_of(instance: Instance, more: Mapping[str, str]) -> dict[str, str]:
    """`more` is below meta-data/."""
    name, key_id = f"ip-{instance.address.replace('.', '-')}", f"ASIA{instance.id}"
    keys = {"Code": "Success", "AccessKeyId": key_id, "SecretAccessKey": secret_of(key_id), "Token": "session/token=="}
    facts = {
        "ami-id": IMAGE,
        "autoscaling/target-lifecycle-state": "InService",
        "hostname": name,
        f"iam/security-credentials/{instance.role}": json.dumps(keys),
        "instance-id": instance.id,
        "instance-life-cycle": "spot" if instance.is_spot else "on-demand",
        "instance-type": instance.size,
        "local-hostname": name,
        "local-ipv4": instance.address,
        "placement/availability-zone": instance.zone,
        "placement/region": REGION,
        "public-keys": "0=key",
        "public-keys/0/openssh-key": f"{instance.public_key} key",
        **more,
    }
    document = {"instanceId": instance.id, "region": REGION, "availabilityZone": instance.zone, "accountId": ACCOUNT}
    return {
        **{f"meta-data/{path}": text for path, text in facts.items()},
        "dynamic/instance-identity/document": json.dumps(document),
        "user-data": instance.user_data,
    }


class MetadataServer(ThreadingHTTPServer):
    """`tree_for` is given the caller's address, or the id in a path such as /i-123/latest/…."""

    def __init__(self, address: tuple[str, int], tree_for: Callable[[str], Mapping[str, str]]) -> None:
        super().__init__(address, _Handler)
        self.tree_for = tree_for
        self.tokens: set[str] = set()
        self.url = f"http://{address[0]}:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    server: MetadataServer

    def do_PUT(self) -> None:
        seconds = self.headers.get("X-aws-ec2-metadata-token-ttl-seconds", "")
        if not (self.path.endswith("/latest/api/token") and seconds.isdigit() and 1 <= int(seconds) <= 21600):
            self._answer(400)
            return
        self.server.tokens.add(token := secrets.token_urlsafe(32))
        self._answer(200, token)

    def do_GET(self) -> None:
        if self.headers.get("X-aws-ec2-metadata-token") not in self.server.tokens:
            self._answer(401)
            return
        words = self.path.strip("/").split("/")
        tree = self.server.tree_for(words.pop(0) if words[0].startswith("i-") else self.client_address[0])
        path = "/".join(words[1:])
        below = {"".join(each[len(path) + 1 :].partition("/")[:2]) for each in tree if each.startswith(f"{path}/")}
        self._answer(200 if path in tree or below else 404, tree.get(path, "\n".join(sorted(below))))

    def _answer(self, status: int, text: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: object) -> None:
        pass
