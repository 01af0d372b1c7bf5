"""`pyswarm deploy up` of a cloud without flags, against in-memory machines."""

import runpy
import shlex
import shutil
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock
from zipfile import ZipFile

import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from lib.fakes.deployment import FakeDeployment, a_package
from lib.pki.cluster_ca import ClusterCA
from lib.source_checks.source import ROOT

from pyswarm.cli.commands.users import user
from pyswarm.cli.contexts import deployments, store
from pyswarm.cli.contexts.credentials import Credentials, format_credentials
from pyswarm.cli.library.up.cloud_target import acme_warnings, firewall_warnings
from pyswarm.cli.main import cli
from pyswarm.cli.settings import SelectedContext, current_context
from pyswarm.common.pki.csr import make_csr
from pyswarm.common.pki.identity import key_id_of
from pyswarm.common.values.firewall_ports import FirewallRule
from pyswarm.deploy.machines import cloud_options, default_package, providers, records
from pyswarm.deploy.machines.commands import shared
from pyswarm.deploy.machines.interface import (
    DesiredCluster,
    DiscoveredDeployment,
    Discovery,
    DiscoveryFilter,
    Machine,
    Option,
    Options,
    Proposal,
    ProposalRequest,
    ProviderContext,
    ProviderSpec,
)
from pyswarm.deploy.machines.shells import CommandResult, SshShell
from pyswarm.deploy.machines.steps.deployment import Interaction
from pyswarm.deploy.package.programs import BuildFailed
from pyswarm.proto.errors import Unreachable
from pyswarm.proto.model.routes import CertificateStatus
from pyswarm.proto.model.spec import PortConfig
from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.long

EXPLICIT = "--region south --admin-from 192.0.2.0/24 --ssh-key key.pub --package pyswarm_1_amd64.deb --yes"


def credentials() -> Credentials:
    return Credentials(key_pem=make_csr()[0], roots_pem=ClusterCA().root.certificate_pem, addresses=("m9:2377",))


def key_id(credentials: Credentials) -> str:
    return key_id_of(load_pem_private_key(credentials.key_pem.encode(), None).public_key())


@dataclass
class Cloud(FakeDeployment):
    """Also stands in for ssh, the package build and the context's connection."""

    url: str = ""
    domain: str = "monday.test"
    builds: list[str] = field(default_factory=list)
    keys_registered: int = 0
    key_ids: list[str] = field(default_factory=list)
    failing: str = ""
    rules: tuple[FirewallRule, ...] = ()

    def open(self, context: ProviderContext) -> "Cloud":
        self.context = context
        return self

    def propose(self, _context: ProviderContext, request: ProposalRequest) -> Proposal:
        options = Options({} if "region" in request.given else {"region": ("north",)})
        managers, workers = (1, 1) if request.is_minimal else (3, 2)
        return Proposal(options=options, managers=managers, workers=workers, architecture="arm64", notes=("Few CPUs.",))

    def discover(self, where: DiscoveryFilter) -> Discovery:
        options = Options({"auto-replace": ()})
        released = DiscoveredDeployment(name=where.name, place="", managers=3, workers=2, machines=(), options=options)
        return Discovery((released,))

    def check(self, desired: DesiredCluster) -> list[str]:
        options = self.context.options
        self.access, self.key = cloud_options.access_of(options), cloud_options.public_key_of(options)
        cloud_options.stop_after_seconds(options)
        cloud_options.os_of(options, ("debian-12", "ubuntu-24.04"))
        return []

    def apply(self, desired: DesiredCluster) -> None:
        self.rules = self.access.rules
        super().apply(desired)

    def published_rules(self) -> tuple[FirewallRule, ...]:
        return self.rules

    def shell(self, machine: Machine) -> Any:
        address = f"{machine.id}.{self.domain}"
        return cloud_options.cloud_shell(self.context, user="admin", address=address, machine_id=machine.id)

    def run_ssh(self, shell: SshShell, *arguments: str, **options: Any) -> CommandResult:
        if arguments[1] != "user":
            return self.there[shell.destination.removeprefix("admin@")[:2]].run(*arguments, **options)
        if "--format" in arguments:
            return CommandResult(0, f"Welcome\n{' '.join(self.key_ids)} \n", "")
        if arguments[2] == "revoke" and self.failing == "revoke":
            raise Unreachable("connection reset")
        if arguments[2] == "revoke":
            self.key_ids.remove(arguments[4])
            return CommandResult(0, "", "")
        if (arguments[2] == "create") == bool(self.keys_registered):
            return CommandResult(1, "", "Error: the user exists, or does not")
        if "--credentials" not in arguments:
            return CommandResult(0, "", "")
        new = credentials()
        self.keys_registered += 1
        self.key_ids.append(key_id(new))
        return CommandResult(0, f"Welcome\n{format_credentials(new)}\n", "")

    def build(self, *command: str) -> None:
        if self.failing == "build":
            raise BuildFailed("no space left")
        self.builds.append(command[command.index("--arch") + 1])
        a_package(Path(command[-1]), "2")

    async def connect(self, _name: str) -> None:
        if self.failing == "connect":
            raise Unreachable("forwarding is off")


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture
def cloud(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Cloud]:
    """The working directory is served over HTTP; its file `address` holds the caller's address."""
    server = HTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=str(tmp_path)))
    cloud = Cloud(is_self_bootstrapping=True, url=f"http://127.0.0.1:{server.server_port}")
    options = (Option("region", "Where.", "NAME", is_fixed=True), *cloud_options.CLOUD_OPTIONS)
    spec = ProviderSpec("", options, cloud.open, propose=cloud.propose, discover=cloud.discover)
    monkeypatch.setitem(sys.modules, "fake_spec", SimpleNamespace(SPEC=spec))
    monkeypatch.setitem(providers.PROVIDERS, "fake", providers.ProviderEntry("fake_spec", "In memory"))
    monkeypatch.setattr(shared, "Interaction", partial(Interaction, now=lambda: cloud.now, pause=cloud.pause))
    monkeypatch.setattr(SshShell, "run", lambda shell, *words, **options: cloud.run_ssh(shell, *words, **options))
    monkeypatch.setattr(default_package, "run", cloud.build)
    monkeypatch.setattr(default_package, "find_spec", lambda name: name)
    monkeypatch.setattr(default_package, "SOURCES", ROOT)
    monkeypatch.setattr(deployments, "check_connection", cloud.connect)
    monkeypatch.setattr(deployments, "NodePaths", lambda _: NodePaths(tmp_path))
    monkeypatch.setattr(records.os, "fsync", lambda _: None)
    monkeypatch.setenv("PYSWARM_DEPLOYMENTS", str(tmp_path / "home/deployments"))
    monkeypatch.setenv("PYSWARM_CONFIG", str(tmp_path / "home/config"))
    monkeypatch.setenv("PYSWARM_ADDRESS_URL", f"{cloud.url}/address")
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.chdir(tmp_path)
    Path("address").write_text("203.0.113.7\n")
    Path("key.pub").write_text("ssh-ed25519 " + "A" * 68)
    a_package(tmp_path, "1")
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    with server:
        thread.start()
        yield cloud
        server.shutdown()
        thread.join()


def pyswarm(line: str, *, input: str = "", status: int = 0) -> str:
    result = CliRunner().invoke(cli, shlex.split(line), input=input, catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result.output


def up(flags: str = "--yes", **options: Any) -> str:
    return pyswarm(f"deploy up fake {flags}", **options)


def context(name: str = "pyswarm") -> Any:
    return store.load_context(SelectedContext(name))


def test_no_flag_is_needed_and_the_next_command_is_up(cloud: Cloud):
    proposal, _, progress = up("", input="y\n").partition("Continue?")
    assert all(text in proposal for text in ("north", "203.0.113.7 (your address)", "a new key", "Few CPUs.", "$"))
    assert "Next steps:\n  pyswarm up\n" in progress
    key = records.directory_of("pyswarm") / "id_ed25519"
    assert (key.stat().st_mode & 0o777, key.with_suffix(".pub").read_text().strip()) == (0o600, cloud.key)
    assert (current_context(), context().via.arguments[:2]) == ("pyswarm", ("-i", str(key)))
    assert (cloud.access.admin_from, cloud.access.published) == (("203.0.113.7/32",), ())
    up("")
    assert (sorted(cloud.nodes), cloud.builds, cloud.keys_registered) == (["m1", "w1"], ["arm64"], 1)


@pytest.mark.parametrize(
    ("flags", "status", "message"),
    [
        ("", 1, "nothing was changed"),
        ("--dry-run", 0, "Nothing was changed"),
        ("--yes --os plan9", 1, "unknown --os"),
        *((f"--yes --stop-after {text}", 1, "invalid --stop-after") for text in ("4", "1s", "31d")),
    ],
)
def test_a_refusal_leaves_nothing(cloud: Cloud, flags: str, status: int, message: str):
    assert message in up(flags, input="n\n", status=status)
    assert (cloud.done, cloud.builds, Path("home").exists()) == ([], [], False)


def test_a_failed_build_leaves_nothing(cloud: Cloud):
    cloud.failing = "build"
    assert "no space left" in up(status=1)
    assert (cloud.done, list(records.deployments_directory().iterdir())) == ([], [])


def test_a_release_uses_its_own_package_and_verifies_it(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    package = a_package(Path(), "7").rename("pyswarm_7_arm64.deb")
    with ZipFile("pyswarm.whl", "w") as wheel:
        wheel.writestr("pyswarm.dist-info/RECORD", "pyswarm.dist-info/RECORD,,\n")
    for url in (f"{cloud.url}/moved", cloud.url):
        runpy.run_path(str(ROOT / "release/stamp_wheels.py"))["stamp_wheels"](Path(), url)
    with ZipFile("pyswarm.whl") as wheel:
        assert [
            row.split(",")[0] for row in wheel.read("pyswarm.dist-info/RECORD").decode().split()
        ] == wheel.namelist()
        file = Path(wheel.extract("/".join(("pyswarm", *default_package.RELEASE_FILE.parts[-3:]))))
    monkeypatch.setattr(default_package, "RELEASE_FILE", file)
    content = package.read_bytes()
    package.write_bytes(content + b"0")
    assert "has the SHA-256" in up(status=1)
    package.write_bytes(content)
    up()
    assert (cloud.there["m1"].version, cloud.builds) == ("7", [])


def test_a_client_without_release_or_sources_asks_for_the_package(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(default_package, "SOURCES", Path())
    assert "Pass --package" in up(status=1)


def test_detected_sources_follow_the_caller_and_given_ones_stay(cloud: Cloud):
    up("--yes --publish 80")
    Path("address").write_text("203.0.113.8")
    assert "from 203.0.113.7 to 203.0.113.8" in up()
    assert cloud.access.admin_from == cloud.access.publish_from == ("203.0.113.8/32",)
    up("--yes --admin-from 0.0.0.0/0")
    Path("address").write_text("203.0.113.9")
    up()
    assert (cloud.access.admin_from, cloud.access.publish_from) == (("0.0.0.0/0",), ("203.0.113.9/32",))
    Path("address").unlink()
    assert "still admits 203.0.113.9" in up()


@pytest.mark.parametrize("answer", ["", "0.0.0.0/0", "2001:db8::1", "<html>Log in to the Wi-Fi"])
def test_an_address_is_never_guessed(cloud: Cloud, answer: str):
    Path("address").write_text(answer)
    assert "Add --admin-from ADDRESS" in up(status=1)


def test_an_explicit_command_line_neither_selects_nor_needs_the_context(cloud: Cloud):
    Path("address").unlink()
    assert "pyswarm --context pyswarm up" in up(EXPLICIT)
    store.remove_context("pyswarm")
    cloud.failing = "connect"
    assert "deploy exec" in up()
    assert (len(cloud.nodes), current_context()) == (5, "")


def test_a_replaced_key_is_revoked_and_another_laptops_key_stays(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    assert "deploy-admin" not in up() + up()
    (first_laptop,) = cloud.key_ids
    monkeypatch.setenv("PYSWARM_CONFIG", str(Path("second-laptop").absolute()))
    assert "`pyswarm deploy exec --name pyswarm pyswarm user revoke deploy-admin KEY`" in up()
    _, replaced = cloud.key_ids

    store.remove_context("pyswarm")
    assert f"revoked the key {replaced}" in up()
    assert cloud.key_ids == [first_laptop, key_id(context().config.credentials)]
    assert "deploy-admin" not in up()
    pyswarm("deploy down --name pyswarm --yes")
    assert not list(Path("second-laptop/deployment-keys").iterdir())


def test_the_key_of_a_context_from_an_earlier_release_is_revoked_too(cloud: Cloud):
    up()
    shutil.rmtree("home/config/deployment-keys")
    pyswarm("context rm pyswarm")
    up()
    assert cloud.key_ids == [key_id(context().config.credentials)]


@pytest.mark.parametrize("step", ["store", "connect", "revoke"])
def test_the_old_key_outlives_a_failed_replacement_and_the_next_up_finishes_it(
    cloud: Cloud, monkeypatch: pytest.MonkeyPatch, step: str
):
    up()
    (old,) = cloud.key_ids
    pyswarm("context rm pyswarm")
    with monkeypatch.context() as patch:
        patch.setattr(cloud, "failing", step)
        if step == "store":
            patch.setattr(store, "create_context", Mock(side_effect=OSError("disk full")))
        output = up(status=0 if step == "revoke" else 1)
    assert old in cloud.key_ids
    assert ("may still be valid" in output) is (step == "revoke")

    up()
    assert cloud.key_ids == [key_id(context().config.credentials)]


def test_a_copy_of_the_record_works_below_another_home_directory(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    up()
    home = Path("home").rename("new-home").absolute()
    monkeypatch.setenv("PYSWARM_DEPLOYMENTS", str(home / "deployments"))
    assert records.existing(None).desired.artefact.file.exists()
    up()
    assert str(home / "deployments/pyswarm/id_ed25519") in context().deployment.ssh_flags


def test_a_forgotten_name_is_pointed_out_before_a_second_cluster_is_billed(cloud: Cloud):
    assert "additional" not in up("--name shop --yes")
    cloud.destroy()  # the fake has one set of machines for all names
    assert "This is an additional cluster. To change shop instead" in up("--stop-after 4h", status=1)


def test_a_context_that_does_not_connect_fails_the_command(cloud: Cloud):
    cloud.failing = "connect"
    assert "no working context: forwarding is off" in up(status=1)


def test_a_record_that_predates_auto_replace_keeps_replacing(cloud: Cloud):
    up(EXPLICIT)
    record = records.existing(None)
    assert not cloud_options.auto_replaces(record.options)
    values = {name: value for name, value in record.options.values.items() if name != "auto-replace"}
    records.write(records.directory_of("pyswarm"), replace(record, options=Options(values)))
    for flags, replaces in (("", True), ("", True), ("--no-auto-replace --yes", False)):
        up(flags)
        assert cloud_options.auto_replaces(cloud.context.options) is replaces


def test_a_cluster_without_a_record_is_not_damaged(cloud: Cloud):
    up(EXPLICIT)
    Path("home").rename("lost")
    cloud.done.clear()
    assert "already exists" in up(status=1)
    assert "--managers 3 --workers 2" in up(f"{EXPLICIT} --workers 1", status=1)
    up(EXPLICIT)
    assert (cloud.done, cloud.keys_registered) == ([], 1)
    assert cloud_options.auto_replaces(cloud.context.options)


def test_only_the_deployments_own_context_is_updated_and_removed(cloud: Cloud):
    own = store.create_context("pyswarm", store.ContextConfig(credentials=credentials()))
    store.set_current_context("pyswarm")
    assert "pyswarm --context pyswarm-2 up" in up()
    cloud.domain = "tuesday.test"
    up()
    assert context("pyswarm-2").via.host == "m1.tuesday.test"
    pyswarm("deploy down --name pyswarm --yes")
    assert (store.context_names(), current_context(), context().config) == (["pyswarm"], "pyswarm", own.config)


def test_a_failed_login_names_deploy_start(cloud: Cloud, monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    up()
    Path("ssh").write_text("#!/bin/sh\necho 'Connection timed out' >&2; exit 255")
    Path("ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "`pyswarm deploy start --name pyswarm`" in pyswarm("node ls", status=1)


def test_an_invitation_names_the_way_through_the_firewall(cloud: Cloud, monkeypatch: pytest.MonkeyPatch):
    up()
    monkeypatch.setattr(user, "run_with", lambda *_: user.pb.Enrollment(invitation="SWMINV-1"))
    assert f"--via ssh://ACCOUNT@{context().via.host} " in pyswarm("user invite alice")
    assert "--via" not in pyswarm("--context default user invite alice")


def test_the_command_for_closed_ports_keeps_the_open_ones(cloud: Cloud):
    up("--yes --publish 8000-8100 --publish 53/udp")
    ports = [(8100, ""), (53, ""), (0, ""), (5432, "127.0.0.1")]
    private = PortConfig(published_port=6379, is_private=True)
    service: Any = SimpleNamespace(ports=[*(PortConfig(published_port=n, host_ip=ip) for n, ip in ports), private])
    (warning,) = firewall_warnings(context().deployment, [service], [443])
    assert "blocks ports 53, 443\nTo open them to 203.0.113.7/32" in warning
    pyswarm(warning.split("`")[1].removeprefix("pyswarm"), input="y\n")
    assert list(map(str, cloud.access.published)) == ["8000-8100/tcp", "53/udp", "53/tcp", "443/tcp"]
    assert not list(firewall_warnings(context().deployment, [service], [443]))


@pytest.mark.parametrize(
    ("flags", "is_blocked"),
    [
        ("--publish 80", True),
        ("--publish 443 --publish-from 0.0.0.0/0", True),
        ("--publish 80 --publish-from 0.0.0.0/0", False),
        ("--publish 80@192.0.2.1 --publish 443 --publish-from 0.0.0.0/0", True),
        ("--publish 70-90", True),
        ("--publish 80@0.0.0.0/0", False),
    ],
)
def test_a_public_certificate_needs_port_80_open_to_everyone(cloud: Cloud, flags: str, is_blocked: bool):
    up(f"--yes {flags}")
    link = context().deployment
    for waiting in (CertificateStatus("acme"), CertificateStatus("acme", expires_at=1, error="timeout")):
        assert any(acme_warnings(link, [waiting])) is is_blocked
    assert not any(acme_warnings(link, [CertificateStatus("local"), CertificateStatus("acme", expires_at=1)]))


def follow(warning: str) -> list[str]:
    """Run the command in a warning, and return the lines that say who can reach each port."""
    output = pyswarm(warning.split("`")[1].removeprefix("pyswarm"), input="y\n")
    return sorted(line.removeprefix("Port ") for line in output.splitlines() if line.startswith("Port "))


def test_the_command_for_a_certificate_opens_only_port_80(cloud: Cloud):
    up("--yes --publish 80 --publish 5432 --publish 6379@192.0.2.1")
    (warning,) = acme_warnings(context().deployment, [CertificateStatus("acme")])
    assert follow(warning) == [
        "5432/tcp is open to 203.0.113.7/32",
        "6379/tcp is open to 192.0.2.1/32",
        "80/tcp is open to everyone",
    ]


@pytest.mark.parametrize("site", ["--publish 80 --publish-from 0.0.0.0/0", "--publish 80@0.0.0.0/0"])
def test_the_command_for_a_closed_port_does_not_make_it_as_public_as_the_site(cloud: Cloud, site: str):
    up(f"--yes {site}")
    (warning,) = firewall_warnings(context().deployment, [], [80, 5432])
    assert follow(warning) == ["5432/tcp is open to 203.0.113.7/32", "80/tcp is open to everyone"]


def test_a_port_that_loses_its_own_sources_is_named_before_it_is_opened(cloud: Cloud):
    up("--yes --publish 80 --publish 5432@192.0.2.1 --publish-from 0.0.0.0/0")
    refused = up("--publish 80 --publish 5432", input="n\n", status=1)
    assert refused.count("Warning") == 1
    assert "this opens port 5432/tcp to everyone. It is now open to 192.0.2.1/32." in refused
    assert "Port 5432/tcp is open to 192.0.2.1/32" in pyswarm("deploy status")
    assert "Port" not in pyswarm("deploy status -q")


def test_adding_a_port_warns_that_the_site_would_close(cloud: Cloud):
    up("--yes --publish 80@0.0.0.0/0")
    assert "this closes port 80/tcp, which is open to everyone" in up("--publish 5432", input="n\n", status=1)
    assert "this closes" not in up("--yes")


def test_an_outdated_record_does_not_reopen_a_port_without_asking(cloud: Cloud):
    up("--yes --admin-from 192.0.2.1 --publish 5432@0.0.0.0/0")
    narrowed = cloud.rules = (cloud.rules[0]._replace(sources=("192.0.2.1/32",)),)
    assert "this opens port 5432/tcp to everyone" in up("", status=1)
    assert "differs from this machine's record" in pyswarm("deploy upgrade -y --package pyswarm_1_amd64.deb", status=1)
    assert cloud.rules == narrowed
