"""A deploy is refused where the cluster would run a service without a restriction that its file asks for."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.live_manager import live_manager
from lib.specs.builders import a_node, with_overlay
from msgspec.structs import replace

from pyswarm.manager.store.changes import Create
from pyswarm.proto.model.confinement import Allowance

DEPLOY = ("stack", "deploy", "-d", "--resolve-image", "never", "-c")


def deploy(pyswarm: Any, tmp_path: Path, keys: str, top: str = "") -> Any:
    (tmp_path / "strict.json").write_text('{"defaultAction": "SCMP_ACT_ERRNO"}')
    (tmp_path / "s.yaml").write_text(f"services: {{web: {{image: 'web:1', {keys}}}}}\n{top}\n")
    return pyswarm.run(*DEPLOY, str(tmp_path / "s.yaml"), "s")


@pytest.fixture
def strict_node(pyswarm: Any) -> Iterator[None]:
    """A cluster whose only node has the default policy, which allows no security options."""
    node = with_overlay(a_node("n1"))
    with live_manager(pyswarm.paths.manager_socket, serves_needs=True) as live:
        live.write(Create(replace(node, version=0, description=replace(node.description, allowance=Allowance()))))
        yield


@pytest.mark.parametrize("option", ["seccomp=strict.json", "apparmor=strict"])
def test_a_profile_is_not_left_out(pyswarm: Any, strict_node: None, tmp_path: Path, option: str) -> None:
    result = deploy(pyswarm, tmp_path, f"security_opt: [{option}]")
    assert result.status == 1
    assert "s_web would run without its seccomp or AppArmor profile" in result.err
    assert "config.toml of n1" in result.err


def test_an_option_that_lifts_a_restriction_is_left_out(pyswarm: Any, strict_node: None, tmp_path: Path) -> None:
    result = deploy(pyswarm, tmp_path, "security_opt: [seccomp=unconfined]")
    assert result.status == 0
    assert "s_web runs without security_opt" in result.err


@pytest.mark.long
@pytest.mark.parametrize("external", ["false", "true"])
@pytest.mark.parametrize(
    ("keys", "flag", "lack"),
    [("internal: true", "--internal", "internal"), ("driver_opts: {encrypted: ''}", "--opt=encrypted", "encrypted")],
)
def test_an_existing_network_must_be_as_closed_as_the_file_says(
    pyswarm: Any, tmp_path: Path, external: str, keys: str, flag: str, lack: str
) -> None:
    top = f"networks: {{default: {{name: %s, external: {external}, {keys}}}}}"
    with live_manager(pyswarm.paths.manager_socket):
        pyswarm.ok("network", "create", "-d", "overlay", "open")
        pyswarm.ok("network", "create", "-d", "overlay", flag, "closed")
        result = deploy(pyswarm, tmp_path, "", top % "open")
        assert result.status == 1
        assert f"network open exists and is not {lack}" in result.err
        assert deploy(pyswarm, tmp_path, "", top % "closed").status == 0


@pytest.mark.long
def test_a_port_for_one_address_of_the_network_is_not_opened(pyswarm: Any, tmp_path: Path) -> None:
    with live_manager(pyswarm.paths.manager_socket) as live:
        result = deploy(pyswarm, tmp_path, "ports: ['100.64.0.7::5432']")
        assert result.status == 1
        assert "cannot be published only on 100.64.0.7" in result.err
        assert "com.pyswarm.ports.private" in result.err
        assert live.snapshot.count("service") == 0


@pytest.mark.long
@pytest.mark.parametrize(
    "entry", ["'127.0.0.1:80:80'", "'[::1]:80:80'", "'::1:80:80'", "{target: 80, published: 80, host_ip: 127.0.0.1}"]
)
def test_a_loopback_address_closes_a_public_port_until_it_is_removed(pyswarm: Any, tmp_path: Path, entry: str) -> None:
    with live_manager(pyswarm.paths.manager_socket) as live:
        for ports, host_ip in (("'80:80'", ""), (entry, "127.0.0.1"), ("'80:80'", "")):
            assert deploy(pyswarm, tmp_path, f"ports: [{ports}]").status == 0
            assert [port.host_ip for port in live.snapshot.service_by_name("s_web").ports] == [host_ip]
