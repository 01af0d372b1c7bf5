"""Lose every machine, and bring a project's site back from the backup target and its key, without the project."""

import json
import os
import re
import shlex
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.applications.awkward_app import IMAGE, PORT, SETTINGS, awkward_stack
from lib.images.debian_image import USER_ID, debian_image, push_to_lab
from lib.labs import release
from lib.labs.cluster import Cluster
from lib.labs.startup import new_lab
from lib.projects.project_lab import BUSYBOX, Developer
from lib.routes.route_lab import RouteClient, RouteLab
from lib.runtime.own_node import busybox_image

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.topology import REGISTRY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(1500)]

RELEASE_0_6 = "5497112b"
SITE = "https://shop.test"
LAYER_BYTES = 100_000


@pytest.fixture
def lab() -> Iterator[Lab]:
    with new_lab(managers=1, workers=1) as lab:
        lab.start_network()
        yield lab


def boot_with_mirror(lab: Lab) -> None:
    """The lab's registry is asked for every name that defaults to Docker Hub, and logs the request."""
    for host in lab.hosts.values():
        host.extra_config = f'registry-mirrors = ["http://{REGISTRY}"]\n'
        lab.boot(host.name)
        with (host.state / "etc/hosts").open("a") as hosts:
            hosts.write("127.0.0.1 registry-1.docker.io\n")  # where nothing listens
    lab.wait_for_supervisors()


def shown(lab: Lab, *command: str) -> str:
    """Run a command as root on the first host."""
    began = time.monotonic()
    done = next(iter(lab.hosts.values())).run("pyswarm", *command, timeout_seconds=400, check=False)
    print(f"$ pyswarm {' '.join(command)}  # {time.monotonic() - began:.0f} s\n{done.stderr}{done.stdout}")
    assert done.returncode == 0
    return done.stderr + done.stdout


def files_in(directory: Path) -> dict[Path, int]:
    return {path: path.stat().st_size for path in directory.rglob("*") if path.is_file()}


def deploy(developer: Developer, base: str, version: str) -> None:
    """All services run the built image. The database is on a `local` volume, and `web` has a cluster volume too."""
    stack = awkward_stack("", key_file=developer.folder / "key.txt", ports=[f"shop.test:{PORT}/https"], version=version)
    for service in stack["services"].values():
        del service["image"]
        service["build"] = "base"
    web = stack["services"]["web"]
    web |= {"build": "web", "volumes": [f"./settings:{SETTINGS}", "uploads:/uploads", "./static:/static:ro"]}
    stack["volumes"]["uploads"] = {"driver": "cluster"}
    developer.write(
        {
            "compose.yaml": json.dumps(stack),
            "base/Dockerfile": f"FROM {base}\nLABEL built=yes\n",
            "web/Dockerfile": f"FROM {base}\nCOPY release /release\n",
            "static/logo": "logo",
        }
    )
    (developer.folder / "web/release").write_bytes(f"{version}\n".encode() + os.urandom(LAYER_BYTES))
    developer.ok("up")


def stall_image_uploads(host: LabHost) -> Path:
    """Return a file. While it exists, the host's restic hangs when it is given an image. Call this before the boot."""
    hold_file, restic = host.state / "hold-uploads", host.state / "stalling/restic"
    restic.parent.mkdir(parents=True)
    stall = f'case "$*" in *--stdin*) [ -e {hold_file} ] && exec sleep inf;; esac'
    restic.write_text(f'#!/bin/sh\n{stall}\nexec {shutil.which("restic")} "$@"\n')
    restic.chmod(0o755)
    host.extra_environment["PATH"] = f"{restic.parent}:{host.environment()['PATH']}"
    return hold_file


def wait_for_page(cluster: Cluster, client: RouteClient, path: str, text: str) -> None:
    def has_text() -> bool:
        try:
            return text in client.get(SITE + path).body
        except OSError:
            return False

    print(f"{path} has {text!r} after {cluster.until(has_text, f'{text!r} at {path}', 240):.0f} s")


def test_the_site_comes_back_on_new_machines_with_its_data_and_can_be_rolled_back(lab: Lab, tmp_path: Path) -> None:
    cluster, target, key_file = Cluster(lab), lab.directory / "target", str(lab.directory / "backup.key")
    boot_with_mirror(lab)
    lab.form_cluster()
    routes, developer = RouteLab(cluster), Developer(cluster, tmp_path / "home", "shop")
    cluster.pyswarm("user", "update", "dev-shop", "--domain=shop.test")
    push_to_lab(lab, debian_image(IMAGE), "library/awkward:1")
    developer.write({"key.txt": "key", "settings/settings.ini": "[shop]\n"})
    os.chown(developer.folder / "settings", USER_ID, USER_ID)
    deploy(developer, "awkward:1", "v1")
    assert "incomplete" not in shown(lab, "volume", "target", "create", "--key-file", key_file, "offsite", str(target))
    first_bytes = sum(files_in(target / "images").values())

    deploy(developer, "awkward:1", "v2")
    ca_pem = routes.local_ca()
    connection = routes.client().connection(SITE)
    connection.request("POST", "/4711")
    assert connection.getresponse().status == 200
    connection.close()
    developer.ok("service", "exec", "shop_web", "sh", "-c", "echo photo > /uploads/photo")
    for volume in ("shop_data", "shop_dir.settings", "shop_uploads"):
        shown(lab, "volume", "update", "--backup", "offsite", volume)
        shown(lab, "volume", "backup", volume)
    shown(lab, "volume", "target", "resume", "offsite")  # backs up at once, where the leader would wait five minutes
    added_bytes = sum(files_in(target / "images").values()) - first_bytes
    print(f"images: {first_bytes} bytes in the first backup; {added_bytes} more for a layer of {LAYER_BYTES}")
    assert LAYER_BYTES < added_bytes < LAYER_BYTES + 50_000 < first_bytes / 100

    lab.set_hosts(["m2", "w2"])
    shutil.rmtree(developer.folder)
    boot_with_mirror(lab)
    before = files_in(target)

    # The steps of docs/guides/backups.md.
    shown(lab, "restore", "--target", str(target), "--key-file", key_file)
    shown(lab, "node", "rm", "--force", "w1")
    lab.form_cluster()
    shown(lab, "why", "shop_db")
    assert not cluster.running("shop_db")
    assert not list(lab.directory.glob("**/runtime/volumes/shop_data")), "the database got an empty volume"
    shown(lab, "volume", "restore", "--all-lost", "--yes")
    client = routes.client("m2", ca_pem=ca_pem)
    try:
        wait_for_page(cluster, client, "/rows", "4711")
    finally:
        shown(lab, "stack", "ps", "--no-trunc", "shop")
    assert client.get(f"{SITE}/").body == "v2 key"
    assert client.get(f"{SITE}/starts").body.startswith("v1 v2 v2")
    assert shown(lab, "service", "exec", "shop_web", "cat", "/uploads/photo", "/static/logo").endswith("photo\nlogo")
    shown(lab, "service", "rollback", "shop_web")
    wait_for_page(cluster, client, "/", "v1 key")
    assert shown(lab, "service", "exec", "shop_web", "head", "-n1", "/release").endswith("v1\n")
    assert files_in(target) == before

    shown(lab, "volume", "target", "resume", "offsite")
    assert before.items() <= files_in(target).items(), "a backup of the lost cluster was deleted"
    assert files_in(target / "images").items() <= before.items(), "an image was stored again"

    # Without its layers in the target, a second restore finds the images lost.
    lab.set_hosts(["m3"])
    shutil.rmtree(target / "images")
    boot_with_mirror(lab)
    shown(lab, "restore", "--target", str(target), "--key-file", key_file)
    shown(lab, "node", "rm", "--force", "w2")
    cluster.until(lambda: "is lost: no node and no backup" in cluster.pyswarm("why", "shop_proxy"), "a lost image", 120)
    shown(lab, "why", "shop_proxy")
    assert "is incomplete" in cluster.refused("volume", "target", "resume", "offsite", on="m3")
    assert "is incomplete" in shown(lab, "volume", "target", "ls")
    cluster.until(lambda: "is incomplete" in cluster.pyswarm("alerts"), "the alert", 120)

    requests = (lab.directory / "registry/registry.log").read_text()
    assert "GET /v2/library/awkward/manifests/1" in requests, "the mirror does not record requests"
    assert "/v2/library/shop" not in requests


@pytest.mark.parametrize("writer", ["", RELEASE_0_6], ids=["this version", "0.6.0"])
def test_a_cluster_that_is_lost_during_the_upload_of_an_image_runs_after_the_printed_commands(
    writer: str, lab: Lab, tmp_path: Path
) -> None:
    cluster, target, key_file = Cluster(lab), lab.directory / "target", str(lab.directory / "backup.key")
    lab.set_hosts(["m1"])
    if writer:
        release.install(release.built(writer), lab.host("m1"))
    hold_file = stall_image_uploads(lab.host("m1"))
    boot_with_mirror(lab)
    lab.form_cluster()
    push_to_lab(lab, busybox_image(StopSignal="SIGKILL"), "busybox:1")
    developer = Developer(cluster, tmp_path / "home", "shop")

    def deploy_versions(*, once: str, often: str) -> None:
        """`often` also mounts a file of the project, which is shipped as a second image, and a volume."""
        services = {}
        for port, (name, version) in enumerate({"once": once, "often": often}.items(), 8001):
            dockerfile = f"FROM {BUSYBOX}\nLABEL name={name}\nCOPY code /www/\n"
            developer.write({f"{name}/Dockerfile": dockerfile, f"{name}/code": version})
            services[name] = {"build": name, "command": "httpd -f -h /www", "ports": [f"{port}:80"]}
            services[name]["deploy"] = {"update_config": {"monitor": "200ms"}}
        services["often"]["volumes"] = ["./page:/www/page:ro", "data:/www/data"]
        developer.write({"compose.yaml": json.dumps({"services": services, "volumes": {"data": {}}}), "page": often})
        developer.ok("up")

    def list_backups() -> list[str]:
        return cluster.pyswarm("volume", "target", "browse", "-q", "offsite", ":cluster").split()

    deploy_versions(once="v1", often="v1")
    shown(lab, "volume", "target", "create", "--key-file", key_file, "offsite", str(target))
    developer.ok("service", "exec", "shop_often", "cp", "/www/code", "/www/data/row")
    shown(lab, "volume", "update", "--backup", "offsite", "shop_data")
    shown(lab, "volume", "backup", "shop_data")
    hold_file.touch()
    deploy_versions(once="v2", often="v2")
    for version in ("v3", "v4"):
        deploy_versions(once="v2", often=version)
    shown(lab, "config", "create", "newest", "/etc/hosts")
    earlier_ids = list_backups()
    with lab.host("m1").popen("pyswarm", "volume", "target", "resume", "offsite") as backup:
        try:
            # The second of them has a state from after the first.
            cluster.until(lambda: len(list_backups()) >= len(earlier_ids) + 2, "backups during the upload", 300)
        finally:
            lab.set_hosts(["m2"])
            backup.kill()
    shutil.rmtree(developer.folder)
    boot_with_mirror(lab)

    output = shown(lab, "restore", "--target", str(target), "--key-file", key_file)
    assert re.search(r"The newest whole backup is (\w+)", output)[1] in earlier_ids
    assert "newest" in shown(lab, "config", "ls")
    commands = re.findall(r"`pyswarm ((?:service|volume) [^`]*)`", output)
    assert ["rollback" in command for command in commands[:3]] == [True, True, False]
    for command in commands:
        shown(lab, *shlex.split(command), *(["--yes"] if "--all-lost" in command else []))

    def is_served() -> bool:
        pages = ((8001, "/code"), (8002, "/code"), (8002, "/page"), (8002, "/data/row"))
        return all(developer.get(developer.url(port, path, host="m2")) == "v1" for port, path in pages)

    try:
        cluster.until(is_served, "both services to answer", 240)
    finally:
        shown(lab, "stack", "ps", "--no-trunc", "shop")
    assert "incomplete" not in shown(lab, "volume", "target", "ls")
