"""Clusters with an imported and with an external CA, driven as an operator would: real cfssl, real Docker CLI."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from lib.docker_api.docker_hosts import DEBIANS_CLIENT
from lib.images.oci_images import entry, folder, layer_tar, make_image, oci_layout
from lib.labs.bare_lab import bare_lab
from lib.labs.cluster import Cluster, by_host
from lib.pki.cfssl import Cfssl
from lib.pki.imported_cas import KeyPair, make_ca

from pyswarm.deploy.lab.images import BUSYBOX
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.topology import GATEWAY, REGISTRY
from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.exhaustive

PARENT = make_ca("Example Root CA")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with bare_lab(managers=2, workers=0) as lab:
        yield lab


@pytest.fixture
def machines(lab: Lab) -> Iterator[Cluster]:
    """m1 and m2, in no cluster."""
    yield Cluster(lab)
    for host in lab.hosts.values():
        host.run("pyswarm", "leave", "--force", check=False)


def cfssl_in(lab: Lab, directory: Path, ca: KeyPair) -> Cfssl:
    return Cfssl(directory, ca=ca, address=GATEWAY, enter=lab.switch.command())


def join_arguments(machines: Cluster, role: str) -> list[str]:
    token = machines.pyswarm("join-token", "-q", role, on="m1").strip()
    return ["join", "--token", token, f"{machines.lab.host('m1').address}:2377"]


def docker(lab: Lab, *arguments: str, check: bool = True) -> str:
    host = lab.host("m1")
    done = host.run(DEBIANS_CLIENT, "-H", f"unix://{NodePaths(host.state).docker_socket}", *arguments, check=check)
    assert check or done.returncode != 0
    return done.stdout + done.stderr


def run_an_image_that_only_m1_has(machines: Cluster, name: str, directory: Path) -> None:
    """m2 can get it only from m1, with a ticket."""
    layer = layer_tar(folder("bin"), entry("bin/sleep", BUSYBOX.read_bytes(), mode=0o755))
    image = make_image(layer, layer_tar(entry("name", name.encode())), config={"Cmd": ["/bin/sleep", "9999"]})
    reference, archive = f"{REGISTRY}/{name}:1", directory / "image.tar"
    archive.write_bytes(oci_layout((reference, image)))
    machines.pyswarm("image", "load", "-i", str(archive), on="m1")
    flags = ("-d", "--name", name, "--mode", "global", "--stop-grace-period", "0s")
    machines.pyswarm("service", "create", *flags, reference, on="m1")
    machines.until(lambda: set(by_host(machines.running(name, on="m1"))) == {"m1", "m2"}, "a task on each node")


def test_an_rsa_intermediate_carries_raft_images_and_host(machines: Cluster, tmp_path: Path):
    ca = make_ca("Example Swarm CA", parent=PARENT, key=rsa.generate_private_key(65537, 2048))
    certificate, key = map(str, ca.write(tmp_path))
    Path(certificate).write_text(ca.certificate_pem + PARENT.certificate_pem)
    other_key = str(PARENT.write(tmp_path, "parent")[1])
    assert "does not match" in machines.refused("init", "--ca-cert", certificate, "--ca-key", other_key, on="m1")
    assert "needs --ca-cert" in machines.refused("init", "--ca-key", key, on="m1")
    machines.pyswarm("init", "--ca-cert", certificate, "--ca-key", key, on="m1")
    assert machines.pyswarm("ca", on="m1").strip() == ca.certificate_pem.strip()
    machines.pyswarm(*join_arguments(machines, "manager"), on="m2")
    assert sorted(machines.managers_of("m2")) == ["m1", "m2"]
    assert "m2" in machines.pyswarm("--host", machines.lab.host("m2").address, "node", "ls", on="m1")
    run_an_image_that_only_m1_has(machines, "imported", tmp_path)
    flag = "protocol=cfssl,url=https://127.0.0.1:1"
    assert "has no external CA" in machines.refused("update", "--external-ca", flag, on="m1")


def test_an_external_ca_fails_moves_and_signs_for_a_restored_cluster(machines: Cluster, tmp_path: Path):
    lab, ca = machines.lab, make_ca("Example Swarm CA", parent=PARENT)
    first, second = (cfssl_in(lab, tmp_path / name, ca) for name in ("first", "second"))
    assert "Connection refused" in machines.refused("init", *first.flags, on="m1")
    assert machines.info("m1")["LocalNodeState"] == "inactive"
    assert not machines.certificates("m1").exists()
    with first:
        machines.pyswarm("init", *first.flags, on="m1")
        assert machines.info("m1")["ExternalCAs"] == [first.url]
        assert "use a context" in machines.refused("--host", lab.host("m1").address, "node", "ls", on="m1")

    assert f"{first.url} is unreachable" in machines.pyswarm("info", on="m1")
    assert f"{first.url} is unreachable" in machines.refused(*join_arguments(machines, "manager"), on="m2")
    assert len(machines.nodes(on="m1")) == 1
    assert f"{second.url} is unreachable" in machines.refused("update", "--external-ca", second.flag_value, on="m1")
    with second:
        machines.pyswarm("update", "--external-ca", first.flag_value, "--external-ca", second.flag_value, on="m1")
        machines.pyswarm(*join_arguments(machines, "manager"), on="m2")
        assert [each for each in machines.info("m2")["Warnings"] if "CA" in each] == [
            f"the external CA {first.url} is unreachable: Connection refused"
        ]
        machines.pyswarm("docker-certificate", str(tmp_path / "docker"), on="m2")
    run_an_image_that_only_m1_has(machines, "external", tmp_path)

    backup = ("--key-file", str(tmp_path / "backup.key"), str(tmp_path / "backup"))
    machines.pyswarm("backup", *backup, on="m1")
    machines.pyswarm("leave", "--force", on="m2")
    assert "Connection refused" in machines.refused("restore", *backup, on="m2")
    with cfssl_in(lab, tmp_path / "third", ca) as third:
        machines.pyswarm("restore", "--external-ca", third.flag_value, *backup, on="m2")
        assert machines.info("m2")["ExternalCAs"] == [third.url]
    assert "external" in machines.pyswarm("service", "ls", on="m2")


def test_dockers_cli_creates_and_updates_a_swarm_with_an_external_ca(machines: Cluster, tmp_path: Path):
    lab, ca = machines.lab, make_ca()
    first, second = (cfssl_in(lab, tmp_path / name, ca) for name in ("first", "second"))
    flag = f"protocol=cfssl,url={first.url},tls-ca={first.tls_ca_file}"
    with first:
        refusal = docker(lab, "swarm", "init", "--external-ca", f"{flag},cacert={first.ca_file}", check=False)
        assert "Add ca-cert=FILE" in refusal
        docker(lab, "swarm", "init", "--external-ca", f"{flag},ca-cert={first.ca_file}")
        assert docker(lab, "swarm", "ca").strip() == ca.certificate_pem.strip()
    assert f"WARNING: the external CA {first.url} is unreachable" in docker(lab, "info")
    docker(lab, "swarm", "update", "--task-history-limit", "3")
    with second:
        docker(lab, "swarm", "update", "--external-ca", f"protocol=cfssl,url={second.url},tls-ca={second.tls_ca_file}")
        machines.pyswarm(*join_arguments(machines, "worker"), on="m2")
        servers = json.loads(docker(lab, "info", "--format", "{{json .Swarm.Cluster.Spec.CAConfig.ExternalCAs}}"))
    assert [each["URL"] for each in servers] == [second.url]
