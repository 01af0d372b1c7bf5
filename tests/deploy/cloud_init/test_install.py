"""The script in the user-data, as far as it can run without a machine of its own; tests/cloud has the rest."""

import hashlib
import json
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import pytest
import yaml
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from lib.cloud.cloud_network import serving

from pyswarm.deploy import cloud_init
from pyswarm.deploy.cloud_init import install

PACKAGE = b"a package"
SHA256 = hashlib.sha256(PACKAGE).hexdigest()
AWS = {"provider": "aws", "cloud": {"region": "eu-west-1", "stack": "s", "resource": "Workers"}}
ROLES = "/latest/meta-data/iam/security-credentials/"
METADATA = {
    "/latest/api/token": b"session",
    "/latest/meta-data/instance-id": b"i-1",
    ROLES: b"node",
    f"{ROLES}node": json.dumps({"AccessKeyId": "made-up", "SecretAccessKey": "made-up", "Token": "t"}).encode(),
    "/metadata/identity/oauth2/token": b'{"access_token": "made-up"}',
}


@dataclass
class Server:
    url: str = ""
    statuses: list[int] = field(default_factory=list)
    """Of the next answers that are not the metadata service's."""
    asked: list[AWSRequest] = field(default_factory=list)


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Server]:
    seen = Server()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if (answer := METADATA.get(self.path.partition("?")[0])) is None:
                seen.asked.append(AWSRequest(self.command, seen.url + self.path, dict(self.headers), body))
            self.send_response(seen.statuses.pop(0) if answer is None and seen.statuses else 200)
            self.send_header("Location", "/elsewhere")
            self.end_headers()
            self.wfile.write(answer or PACKAGE)

        do_PUT = do_POST = do_GET

    listener = HTTPServer(("127.0.0.1", 0), Handler)
    seen.url = f"http://127.0.0.1:{listener.server_port}"
    monkeypatch.setattr(install, "METADATA", seen.url)
    monkeypatch.setattr(install, "OUTCOME", tmp_path / "outcome")
    monkeypatch.setattr(install.time, "sleep", lambda _: None)
    monkeypatch.setenv("AWS_ENDPOINT_URL", seen.url)
    monkeypatch.setenv("no_proxy", "*")
    with serving(listener):
        yield seen


def assert_signed(request: AWSRequest, signer: Any, service: str) -> None:
    """Amazon's own library comes to the same signature."""
    proof = request.headers["Authorization"]
    names = proof.split("SignedHeaders=")[1].split(",")[0].split(";")
    again = AWSRequest(request.method, request.url, {name: request.headers[name] for name in names}, request.data)
    again.context["timestamp"] = request.headers["X-Amz-Date"]
    theirs = signer(Credentials("made-up", "made-up", "t"), service, "eu-west-1")
    assert proof.endswith(theirs.signature(theirs.string_to_sign(again, theirs.canonical_request(again)), again))
    assert request.headers["X-Amz-Content-Sha256"] == hashlib.sha256(request.data or b"").hexdigest()


def test_the_user_data_holds_the_script_and_the_settings_and_fits_every_template() -> None:
    text = cloud_init.user_data('{"cluster": "a: #b"}')
    script, settings = (file["content"] for file in yaml.safe_load(text)["write_files"])
    assert (script, json.loads(settings)) == (Path(install.__file__).read_text(), {"cluster": "a: #b"})
    assert text.isascii()
    assert "${" not in text
    assert len(text) < 16384 - 2500, "EC2 takes 16 kB, and the settings need space"


@pytest.mark.long
def test_a_package_in_s3_is_fetched_as_the_machines_role(server: Server, tmp_path: Path) -> None:
    install.fetch(AWS, "s3://bucket/p/pyswarm_0.2~dev+g1.deb", SHA256, tmp_path / "file")
    assert server.asked[0].url.endswith("/bucket/p/pyswarm_0.2~dev%2Bg1.deb")
    assert_signed(server.asked[0], S3SigV4Auth, "s3")


@pytest.mark.long
def test_the_azure_token_is_sent_only_to_the_deployments_storage_account(server: Server, tmp_path: Path) -> None:
    settings = {"provider": "azure", "artefact": server.url, "artefact_is_private": True, "cloud": {"client_id": "c"}}
    server.statuses = [302]
    install.fetch(settings, f"{server.url}/blob", SHA256, tmp_path / "file")
    install.fetch({**settings, "artefact": "http://127.0.0.1:1"}, f"{server.url}/blob", SHA256, tmp_path / "file")
    assert [each.headers["Authorization"] for each in server.asked] == ["Bearer made-up", None, None]


@pytest.mark.long
def test_delayed_permissions_are_waited_for_and_a_missing_package_is_not(server: Server, tmp_path: Path) -> None:
    server.statuses = [403, 503, 200, 404]
    install.fetch(AWS, f"{server.url}/p", SHA256, tmp_path / "file")
    with pytest.raises(install.Failed, match="/p: HTTP Error 404"):
        install.fetch(AWS, f"{server.url}/p?sig=hidden", SHA256, tmp_path / "file")


@pytest.mark.long
@pytest.mark.parametrize(
    ("scheme", "error"), [("http", f"has the SHA-256 {SHA256}, not 000"), ("ftp", "must begin with https://")]
)
def test_a_wrong_package_is_not_installed_and_fails_the_stack(
    server: Server, monkeypatch: pytest.MonkeyPatch, scheme: str, error: str
) -> None:
    monkeypatch.setattr(install, "run", lambda *command: pytest.fail(f"{command} was run"))
    with pytest.raises(install.Failed):
        install.first_boot({**AWS, "artefact": server.url.replace("http", scheme), "sha256": "0" * 64})
    call = parse_qs(server.asked[-1].data.decode())
    assert [call[name][0] for name in ("Status", "UniqueId", "LogicalResourceId")] == ["FAILURE", "i-1", "Workers"]
    assert_signed(server.asked[-1], SigV4Auth, "cloudformation")
    with pytest.raises(install.Failed, match=error):
        install.wait(0)


@pytest.mark.parametrize(
    ("program", "no_mail_server", "library"),
    [("apt-get", "--no-install-recommends", "libnftables1"), ("dnf", "--setopt=install_weak_deps=False", "nftables")],
)
def test_a_machine_that_cannot_get_the_volume_tools_is_still_installed(
    server: Server,
    monkeypatch: pytest.MonkeyPatch,
    program: str,
    no_mail_server: str,
    library: str,
) -> None:
    commands = []

    def run(*command: str) -> str:
        commands.append(command)
        if "drbd-utils" in command:
            raise OSError("no mirror")
        return ""

    monkeypatch.setattr(install, "run", run)
    monkeypatch.setattr(install.shutil, "which", {program: program}.get)
    install.install(AWS, server.url, SHA256)
    for package in ("btrfs-progs", "drbd-utils"):
        assert any({program, no_mail_server, package} <= set(command) for command in commands)
    assert any(command[0] == program and library in command for command in commands)
    assert any(command[0].endswith("/pyswarm/install") for command in commands)


@pytest.mark.long
@pytest.mark.needs("apt-get")
def test_btrfs_progs_is_installed_despite_a_broken_apt_source_and_a_missing_package(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The real apt, with its own configuration and state, simulates the installation."""
    for folder in ("mirror", "etc/apt", "var/lib/apt/lists/partial", "var/cache/apt/archives/partial"):
        (tmp_path / folder).mkdir(parents=True)
    index = "Package: btrfs-progs\nVersion: 1\nArchitecture: all\nFilename: b.deb\nSize: 1\n"
    (tmp_path / "mirror/Packages").write_text(index)
    sources = [f"deb [trusted=yes] file:{tmp_path / name} ./\n" for name in ("mirror", "gone")]
    (tmp_path / "etc/apt/sources.list").write_text("".join(sources))
    (tmp_path / "apt.conf").write_text(f'Dir "{tmp_path}"; Dir::State::status "/dev/null"; APT::Get::Simulate "true";')
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))

    outputs, run = [], install.run
    monkeypatch.setattr(install, "run", lambda *command: outputs.append(run(*command)))
    install.add_optional("drbd-utils", "btrfs-progs")

    assert "Inst btrfs-progs" in "".join(outputs)


def test_a_deb_is_refused_on_an_image_without_apt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(install, "fetch", lambda *args: args[-1].write_bytes(b"!<arch>\n"))
    monkeypatch.setattr(install, "run", lambda *command: pytest.fail(f"{command} was run"))
    monkeypatch.setattr(install.shutil, "which", lambda _: None)
    with pytest.raises(install.Failed, match="Use the tarball"):
        install.install(AWS, "", SHA256)


def test_only_a_blank_disk_or_our_own_becomes_the_data_volume(tmp_path: Path) -> None:
    for name in ("a", "b-part1", "c", "d"):
        (tmp_path / name).write_bytes(bytes(4 << 20))
    subprocess.run(["/sbin/mkfs.ext4", "-q", "-L", "theirs", tmp_path / "a"], check=True)
    subprocess.run(["/sbin/mkfs.ext4", "-q", "-L", install.LABEL, tmp_path / "d"], check=True)
    assert install.data_device([f"{tmp_path}/*"]) == (f"{tmp_path}/c", True)
    assert install.data_device([f"{tmp_path}/[ad]"]) == (f"{tmp_path}/d", False)
    with pytest.raises(OSError, match="no blank disk"):
        install.data_device([f"{tmp_path}/[ab]*", f"{tmp_path}/none"])
