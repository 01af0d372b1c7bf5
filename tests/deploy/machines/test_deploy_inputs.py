"""`pyswarm deploy`: parsing of arguments and of machines' output, and the choice of machines to remove."""

import hashlib
import re
import subprocess
import threading
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import click
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.fakes.deployment import a_package
from lib.harness.examples import examples
from lib.source_checks.source import ROOT

from pyswarm.common.values.firewall_ports import FirewallPorts
from pyswarm.deploy.machines import artefacts, providers
from pyswarm.deploy.machines.cloud_options import access_of, public_key_of
from pyswarm.deploy.machines.commands.deploy import deploy
from pyswarm.deploy.machines.interface import (
    Artefact,
    DeployError,
    DesiredCluster,
    Machine,
    MachineState,
    Options,
    Provider,
    ProviderContext,
    ProviderSpec,
    Role,
)
from pyswarm.deploy.machines.shells import SshShell
from pyswarm.deploy.machines.ssh.hosts import hosts_of, is_in_other_cluster
from pyswarm.deploy.machines.steps.cluster import machine_named
from pyswarm.deploy.machines.steps.cluster_state import Member, Node, cluster_state_of, parse_json_lines
from pyswarm.deploy.machines.steps.machine_info import MachineInfo, check_package_fits, parse_machine_info
from pyswarm.deploy.machines.steps.policy import surplus

SUM = "a" * 64
DEB = Artefact("pyswarm_1_amd64.deb", SUM)
DEBIAN = MachineInfo(processor="x86_64", architecture="amd64", glibc="2.34")


def command_of(words: list[str]) -> tuple[click.Command, list[str]]:
    command: click.Command | None = deploy
    while isinstance(command, click.Group) and words:
        command, words = command.get_command(click.Context(command), words[0]), words[1:]
    assert command is not None
    return command, words


@pytest.mark.parametrize("name", [*deploy.commands, *(f"up {provider}" for provider in providers.PROVIDERS)])
def test_each_commands_help_ends_with_a_valid_example(name: str):
    command, _ = command_of(name.split())
    example = command.get_help(click.Context(command)).partition("Example:")[2].replace("\\\n", "").split()
    assert " ".join(example).startswith(f"pyswarm deploy {name}")
    command, arguments = command_of(example[2:])
    command.make_context(name, arguments)


@pytest.mark.parametrize("page", ["docs/reference/deployments.md", "docs/guides/aws.md", "docs/guides/azure.md"])
def test_documented_commands_parse(page: str):
    lines = re.findall(r"^pyswarm deploy ([^#<\n]*)", (ROOT / page).read_text().replace("\\\n", ""), re.MULTILINE)
    assert lines
    for line in lines:
        command, arguments = command_of(line.split())
        command.make_context("deploy", arguments)


def test_a_provider_without_its_libraries_names_the_extra(monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    def open_it(_: ProviderContext) -> Provider:
        raise ModuleNotFoundError(name="azure")

    monkeypatch.setattr(providers, "load_spec", lambda _: ProviderSpec("", (), open_it))
    with pytest.raises(DeployError, match=r"needs the library azure.*\n.*pip install -e '\.\[azure\]'"):
        providers.open_provider("azure", ProviderContext("x", Options(), tmp_path, print))


@pytest.mark.parametrize(
    ("package", "sha256", "message"),
    [
        ("https://packages.example/p.deb", "", "needs its checksum"),
        ("https://packages.example/p.deb", "abc", "invalid --sha256"),
        ("https://me:secret@packages.example/p.deb", SUM, "contains credentials"),
        ("https://packages.example/a b/p.deb", SUM, "invalid --package URL"),
        ("https://packages.example:x/p.deb", SUM, "invalid --package URL"),
        ("ftp://packages.example/p.deb", SUM, "invalid --package URL"),
        ("https://packages.example/..%2Fp.deb", SUM, "not a node package"),
        ("pyswarm_cluster-0.2.0.tar.gz", "", "not a node package"),
        ("nowhere.deb", "", "no such file"),
    ],
)
def test_an_invalid_package_is_rejected(package: str, sha256: str, message: str):
    with pytest.raises(DeployError, match=message):
        artefacts.artefact_of(package, sha256)


def test_a_file_is_compared_with_the_checksums_beside_it(tmp_path: Path):
    file = a_package(tmp_path, "1")
    (tmp_path / "SHA256SUMS").write_text(f"{SUM}  {file.name}\n")
    with pytest.raises(DeployError, match="SHA256SUMS expects"):
        artefacts.artefact_of(str(file), "")


@pytest.mark.long
def test_a_url_is_fetched_and_kept_only_with_the_right_checksum(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("no_proxy", "*")
    file, folder = a_package(tmp_path, "1"), tmp_path / "deployment"
    with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(tmp_path))) as server:

        def fetched(name: str, sha256: str) -> Artefact:
            threading.Thread(target=server.handle_request, daemon=True).start()
            named = artefacts.artefact_of(f"http://127.0.0.1:{server.server_port}/{name}", sha256)
            return artefacts.stored_copy(named, folder, downloads_locally=True)

        with pytest.raises(DeployError, match="cannot fetch"):
            fetched("other.deb", SUM)
        with pytest.raises(DeployError, match="Nothing was installed"):
            fetched(file.name, SUM)
        kept = fetched(file.name, hashlib.sha256(file.read_bytes()).hexdigest())
    assert [each for each in folder.rglob("*") if each.is_file()] == [kept.file]


@pytest.mark.parametrize(
    ("info", "message"),
    [
        (replace(DEBIAN, glibc="2.4"), "glibc 2.34 or later, but m has 2.4"),
        (replace(DEBIAN, glibc=""), "m has another C library"),
        (replace(DEBIAN, architecture="arm64"), "is for amd64, and m is arm64"),
        (replace(DEBIAN, architecture=""), "Pass the tarball"),
        (replace(DEBIAN, kind="tarball"), "would stop its containers"),
        (replace(DEBIAN, system="FreeBSD"), "Nodes need Linux"),
    ],
)
def test_an_incompatible_package_is_rejected_with_a_remedy(info: MachineInfo, message: str):
    check_package_fits("m", DEBIAN, DEB)
    with pytest.raises(DeployError, match=message):
        check_package_fits("m", info, DEB)


@pytest.mark.parametrize(
    "managers", [("-v",), ("a b",), ("a,b",), ("a=127.0.0.1",), ("a=b",), ("a", "a"), ("a=10.0.0.1", "b=10.0.0.1")]
)
def test_an_invalid_machine_list_is_rejected(managers: tuple[str, ...]):
    with pytest.raises(DeployError):
        hosts_of(Options({"manager": managers}))


@pytest.mark.parametrize(
    ("info", "noted", "is_anothers"),
    [
        pytest.param(MachineInfo(), "c1", False, id="no node"),
        pytest.param(MachineInfo(cluster_id="c1"), "c1", False, id="joined by hand"),
        pytest.param(MachineInfo(cluster_id="c2"), "", True, id="before our first manager"),
        pytest.param(MachineInfo(cluster_id="c1", owner="we"), "", False, id="our first manager, not noted yet"),
        pytest.param(MachineInfo(cluster_id="c2", owner="we"), "c1", True, id="moved since"),
        pytest.param(parse_machine_info("owner=we\nnode={"), "c1", True, id="a damaged record"),
    ],
)
def test_a_node_of_another_cluster_is_recognised(info: MachineInfo, noted: str, is_anothers: bool):
    assert is_in_other_cluster(info, owner="we", cluster_id=noted) is is_anothers


@pytest.mark.long
@pytest.mark.needs("ssh")
def test_arguments_are_passed_unchanged():
    words = ["a b", "", "$HOME", "it's", "*", "two\nlines"]
    remote = SshShell("unused")._ssh(["printf", "<%s>", *words], has_terminal=False)[-1]
    assert subprocess.check_output(["sh", "-c", remote], text=True) == "".join(f"<{word}>" for word in words)


def test_no_cloud_port_is_opened_without_an_allowed_source(tmp_path: Path):
    given = {"admin-from": ("203.0.113.7",), "publish": ("53/udp", "80-90"), "publish-from": ("0.0.0.0/0",)}
    assert access_of(Options(given)).published == (FirewallPorts(53, 53, "udp"), FirewallPorts(80, 90, "tcp"))
    for wrong in ({"publish-from": ()}, {"publish": ("90-80",)}, {"publish": ("0",)}, {"admin-from": ("10.0.0.1/8",)}):
        with pytest.raises(DeployError):
            access_of(Options(given | wrong))
    (tmp_path / "key").write_text("a private key, given by mistake")
    with pytest.raises(DeployError, match="not an OpenSSH public key"):
        public_key_of(Options({"ssh-key": (str(tmp_path / "key"),)}))


@settings(max_examples=examples(50))
@given(st.lists(st.sampled_from(["node=", '{"', "[", "}", "=", "\n", "http://", "/p.deb", ":"]) | st.text(max_size=4)))
def test_any_text_is_read_or_refused(parts: list[str]):
    text = "".join(parts)
    parse_machine_info(text)
    for read in (
        parse_json_lines,
        lambda text: artefacts.artefact_of(f"https://{text}", SUM),
        lambda text: hosts_of(Options({"worker": (text,)})),
        lambda text: access_of(Options({"publish": (text,), "publish-from": (text,)})),
    ):
        with suppress(DeployError):
            read(text)


@pytest.mark.parametrize("is_labelled", [True, False])
def test_machines_that_swap_addresses_keep_their_nodes(is_labelled: bool):
    machines = [Machine(f"m{n}", Role.WORKER, MachineState.RUNNING, f"10.0.0.{n}") for n in (1, 2)]
    nodes = [Node(f"n{n}", address=f"10.0.0.{3 - n}", machine_label=f"m{n}" * is_labelled) for n in (1, 2)]
    cluster_state = cluster_state_of(machines, nodes, node_ids={} if is_labelled else {"m1": "n1", "m2": "n2"})
    assert [member.node for member in cluster_state.members] == nodes


def test_a_machine_whose_node_was_removed_does_not_get_the_next_node_at_its_address():
    machine, other = Machine("m1", Role.WORKER, MachineState.RUNNING, "10.0.0.1"), Node("n2", address="10.0.0.1")
    assert cluster_state_of([machine], [other], node_ids={"m1": "n1"}).unmatched_nodes == (other,)


def test_an_address_of_two_machines_is_refused_unless_it_is_the_name_of_one():
    machines = [Machine(name, Role.WORKER, MachineState.RUNNING, "10.0.0.1") for name in ("a", "b", "10.0.0.1")]
    assert machine_named(machines, "10.0.0.1") is machines[2]
    with pytest.raises(DeployError, match="matches the machines a, b"):
        machine_named(machines[:2], "10.0.0.1")


def test_a_reused_address_belongs_to_the_live_machine():
    old, new = (
        Machine(name, Role.WORKER, state, "10.0.0.1")
        for name, state in (("z", MachineState.LEAVING), ("a", MachineState.RUNNING))
    )
    ready, dead = Node("n2", address="10.0.0.1"), Node("n1", address="10.0.0.1", state="down")
    cluster_state = cluster_state_of([old, new], [ready, dead])
    assert (cluster_state.members, cluster_state.unmatched_nodes) == ((Member(new, ready), Member(old, None)), (dead,))


@settings(max_examples=examples(50))
@given(st.lists(st.tuples(st.sampled_from("abc"), st.booleans()), max_size=12), st.integers(0, 12))
def test_unready_machines_are_removed_first_then_those_of_the_fullest_zones(kinds: list[tuple[str, bool]], keep: int):
    members = [
        Member(Machine(f"w{n}", Role.WORKER, MachineState.RUNNING, zone=zone), Node(f"n{n}") if is_ready else None)
        for n, (zone, is_ready) in enumerate(kinds)
    ]
    to_remove = surplus(members, DesiredCluster("x", 1, keep, None))
    left = [each for each in members if each not in to_remove]
    assert len(left) == min(keep, len(members))
    zones = Counter(each.machine.zone for each in left)
    for each in to_remove:
        if each.is_ready:
            assert all(other.is_ready for other in left)
            assert zones[each.machine.zone] + 1 >= max(zones.values(), default=0)
