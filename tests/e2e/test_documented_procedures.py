"""Run the documented procedures: those of docs/guides/managers.md, and the first guides' commands.

The procedures run after 120 days without power, on reinstalled disks and on full ones. Each test has its own lab and
takes a minute or two.
"""

import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from lib.labs.machine_room import Site
from lib.labs.release import built
from lib.labs.startup import new_lab
from lib.runtime.own_node import busybox_image
from lib.source_checks.source import ROOT

from pyswarm.deploy.lab import images
from pyswarm.deploy.lab.lab import API_PORT
from pyswarm.deploy.lab.topology import PREFIX_LENGTH, REGISTRY

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]

RELEASE = "7de8cba"


@pytest.fixture
def site() -> Iterator[Callable[..., Site]]:
    """A factory for labs whose machines are off and belong to no cluster."""
    with ExitStack() as stack:

        def make(*, managers: int, workers: int) -> Site:
            lab = stack.enter_context(new_lab(managers=managers, workers=workers))
            lab.start_network()
            return Site(lab)

        yield make


def test_the_tour_of_commands_can_be_typed_in_order(site: Callable[..., Site], tmp_path: Path):
    """The lab has no way to Docker Hub: two images of its own registry stand in for nginx and alpine."""
    here = site(managers=1, workers=2)
    for name in here.lab.hosts:
        here.lab.boot(name)
        here.until(lambda name=name: "ID" in here.pyswarm("images", on=name), f"the runtime of {name}")
    m1 = here.lab.host("m1")
    serves = ["sh", "-c", "echo page > /index.html; exec httpd -f -h /"]
    stand_ins = {"nginx:alpine": busybox_image(Cmd=serves, StopSignal="SIGKILL"), "alpine": busybox_image()}
    for name, image in stand_ins.items():
        images.write_layout(image, tmp_path / "image.tar", f"{REGISTRY}/{name}")
        here.do("m1", "load", "-i", str(tmp_path / "image.tar"))
        here.do("m1", "push", "-q", f"{REGISTRY}/{name}")
        here.do("m1", "rmi", f"{REGISTRY}/{name}")

    def as_here(text: str) -> str:
        return re.sub(r" (nginx:alpine|alpine)\b", rf" {REGISTRY}/\1", text).replace("10.0.0.1", m1.address)

    example = Path("deploy/examples/site.yaml")
    (tmp_path / example).parent.mkdir(parents=True)
    (tmp_path / example).write_text(as_here((ROOT / example).read_text()))
    installation = (ROOT / "docs/guides/first-cluster.md").read_text().partition("\n## 2. ")[0]
    tour = installation + (ROOT / "docs/guides/from-docker.md").read_text().partition("\n## Keep using Docker")[0]
    commands = "".join(re.findall(r"(?ms)^```sh\n(.*?)^```", tour))
    for line in re.findall(r"^(?:openssl .*\| )?pyswarm .*", as_here(commands), re.MULTILINE):
        if line.startswith("pyswarm join "):
            for name in ("w1", "w2"):
                here.join(name, "worker", to="m1")
            continue
        until_ctrl_c = "timeout --preserve-status -s INT 5 " if "Ctrl-C" in line else ""
        done = m1.run("sh", "-c", f"cd {tmp_path}; {until_ctrl_c}{line}", check=False)
        print(f"$ {line}\n{done.stdout}{done.stderr}")
        assert done.returncode == (130 if until_ctrl_c else 0), line
    for address in (f"{here.lab.host('w2').address}:8080", f"{m1.address}:8081", f"{m1.address}:8082"):
        assert here.lab.host("w1").run("busybox", "wget", "-qO-", f"http://{address}/").stdout == "page\n"


def test_a_released_cluster_whose_certificates_have_expired_is_upgraded(site: Callable[..., Site], tmp_path: Path):
    release = built(RELEASE).parent
    here = site(managers=2, workers=1)
    for name, host in here.lab.hosts.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "pyswarm").symlink_to(release)
        host.extra_environment["PYTHONPATH"] = str(tmp_path / name)
    here.lab.form_cluster()
    here.pyswarm("secret", "create", "kept", "/etc/hosts")
    here.switch_off()
    for name in here.lab.hosts:
        (tmp_path / name / "pyswarm").unlink()
    here.switch_on("m1", "m2", "w1", day=120)
    here.until_ready("m1", "m2", "w1")
    assert "kept" in here.do("m2", "secret", "ls")


def test_machines_come_back_with_other_addresses(site: Callable[..., Site]):
    here = site(managers=2, workers=1)
    here.lab.form_cluster()
    here.switch_off()
    here.switch_on("m2", "w1", day=120)
    moved = {"m2": here.move("m2", 200), "w1": here.move("w1", 201)}
    here.switch_on("m1", day=120)
    for name, address in moved.items():
        here.do(name, "node", "update", "--advertise-addr", address, "self")
    here.until_ready("m1", "m2", "w1")
    assert f"{moved['m2']}:7946" in here.do("m1", "raft", "status")

    here.switch_off()
    here.switch_on("m1", "w1", day=360)
    address = here.move("m1", 202)
    here.until(lambda: "none is known" in here.pyswarm("info", on="m1"), "m1 to run without m2")
    here.do("m1", "init", "--force-new-cluster", "--advertise-addr", address)
    here.until_ready("m1")
    here.until(lambda: "not renewed yet: cannot reach" in here.pyswarm("info", on="w1"), "w1 to report the cause")
    here.do("w1", "leave", "--force")
    here.do("w1", "join", "--token", here.pyswarm("join-token", "-q", "worker").strip(), f"{address}:{API_PORT}")


def test_the_only_manager_comes_back_with_another_address(site: Callable[..., Site]):
    here = site(managers=1, workers=0)
    here.lab.form_cluster()
    here.switch_off()
    here.switch_on("m1", day=120)
    here.do("m1", "node", "update", "--advertise-addr", here.move("m1", 200), "self")
    here.until_ready("m1")


def test_locked_managers_are_unlocked_and_one_that_was_reinstalled_is_replaced(site: Callable[..., Site]):
    here = site(managers=3, workers=0)
    here.lab.form_cluster()
    here.pyswarm("update", "--autolock")
    key = here.pyswarm("unlock-key", "-q")
    here.until(lambda: all("autolock" in here.log(name, "pyswarm-manager") for name in ("m1", "m2")), "keys", 20)
    here.switch_off()
    here.reinstall("m3")
    here.switch_on("m1", "m2", "m3", day=120)
    for name in ("m1", "m2"):
        here.until(lambda name=name: "locked" in here.pyswarm("info", on=name), f"{name} to be locked")
        here.do(name, "unlock", input=key)
    here.until_ready("m1", "m2")
    here.do("m1", "node", "demote", "m3")
    here.do("m1", "node", "rm", "--force", "m3")
    here.join("m3", "manager", to="m1")
    here.do("m2", "raft", "rotate-key")
    here.do("m1", "unlock-key", "--rotate")
    assert "3 of 3 managers in reach" in here.do("m3", "raft", "status")


def test_a_manager_whose_journal_is_gone_gets_the_state_again(site: Callable[..., Site]):
    here = site(managers=3, workers=0)
    here.lab.form_cluster()
    here.switch_off()
    shutil.rmtree(here.lab.host("m3").state / "var/lib/pyswarm/manager/raft")
    here.switch_on("m1", "m2", "m3", day=120)
    here.until_ready("m1", "m2", "m3")
    here.until(lambda: "journal is gone" in here.pyswarm("info", on="m3"), "m3 to report the cause")
    here.do("m1", "node", "demote", "m3")
    here.do("m1", "node", "promote", "m3")
    here.until(lambda: "3 of 3 managers in reach" in here.pyswarm("raft", "status", on="m3"), "m3 to take part")


def test_an_old_backup_is_restored_on_a_reinstalled_disk_and_the_worker_comes_back(
    site: Callable[..., Site], tmp_path: Path
):
    here = site(managers=1, workers=1)
    here.lab.form_cluster()
    files = ("--key-file", str(tmp_path / "key"), str(tmp_path / "backup"))
    here.pyswarm("backup", *files)
    # The worker's certificate is one that the backup knows nothing of, and has expired as well.
    here.switch_off()
    here.switch_on("m1", "w1", day=120)
    here.until_ready("m1", "w1")
    here.switch_off()
    here.reinstall("m1")
    here.switch_on("m1", "w1", day=240)
    here.do("m1", "restore", "--advertise-addr", here.lab.host("m1").address, *files)
    here.until_ready("m1", "w1")


def test_no_container_is_replaced_however_long_the_only_manager_is_away(site: Callable[..., Site]):
    here = site(managers=1, workers=3)
    here.lab.form_cluster()
    here.pyswarm("node", "update", "--availability", "drain", "m1")
    here.pyswarm("service", "create", "--name", "web", "--replicas", "7", here.web_image("1"))
    workers = [here.lab.host(name) for name in ("w1", "w2", "w3")]
    containers = [here.containers(host) for host in workers]
    for seconds in (5, 12, 20, 45):
        here.lab.kill("m1")
        time.sleep(seconds)
        here.switch_on("m1", day=0)  # with another network card
        here.until_ready("m1", "w1", "w2", "w3")
        assert {replica.id for replica in here.running("web")} == {id for each in containers for id in each}, seconds
        assert [here.containers(host) for host in workers] == containers, seconds


def test_no_container_is_replaced_when_the_only_manager_is_restored_after_45_seconds(
    site: Callable[..., Site], tmp_path: Path
):
    here = site(managers=1, workers=1)
    here.lab.form_cluster()
    here.pyswarm("node", "update", "--availability", "drain", "m1")
    here.pyswarm("service", "create", "--name", "web", "--replicas", "3", here.web_image("1"))
    files = ("--key-file", str(tmp_path / "key"), str(tmp_path / "backup"))
    here.pyswarm("backup", *files)
    containers = here.containers(here.lab.host("w1"))
    here.lab.kill("m1")
    here.reinstall("m1")
    time.sleep(45)
    here.switch_on("m1", day=0)  # with another network card
    here.do("m1", "restore", "--advertise-addr", here.lab.host("m1").address, *files)
    here.until_ready("m1", "w1")
    assert {replica.id for replica in here.running("web")} == set(containers)
    assert here.containers(here.lab.host("w1")) == containers


def test_each_procedure_reports_a_full_disk_and_works_once_space_is_freed(site: Callable[..., Site], tmp_path: Path):
    here = site(managers=1, workers=1)
    for name in here.lab.hosts:
        here.switch_on_with_a_small_disk(name)
    here.lab.form_cluster()
    m1, w1 = here.lab.host("m1"), here.lab.host("w1")
    files = ("--key-file", str(tmp_path / "key"), str(tmp_path / "backup"))

    def refused_until_space_is_freed(name: str, *words: str) -> None:
        with here.full_disk(name):
            assert "`pyswarm system prune --safe`" in here.type(name, *words).stderr
        here.do(name, *words)

    with here.full_disk("m1"):
        here.do("m1", "backup", *files)
        here.do("m1", "system", "df")
        here.do("m1", "system", "prune", "--force")
    refused_until_space_is_freed("m1", "raft", "rotate-key")
    with here.full_disk("m1"):  # as in an upgrade
        here.restart("m1")
        here.until(lambda: "is full" in here.type("m1", "node", "ls").stderr, "the disk to be named")
    here.until_ready("m1", "w1")
    m1.run("ip", "address", "add", f"{m1.address}0/{PREFIX_LENGTH}", "dev", "eth0")
    with here.full_disk("m1"):
        stderr = here.type("m1", "node", "update", "--advertise-addr", f"{m1.address}0", "self").stderr
        assert "is full" in stderr or "No space left" in stderr
    here.until(lambda: bool(here.pyswarm("node", "update", "--advertise-addr", m1.address, "self")), "m1 to move back")
    here.until_ready("m1", "w1")
    with here.full_disk("w1"):
        here.do("m1", "node", "promote", "--detach", "w1")
    here.until(lambda: "2 of 2 managers" in here.pyswarm("raft", "status", on="m1"), "w1 to be a manager", 120)

    w1.partition()
    here.until(lambda: "none is known" in here.pyswarm("info", on="m1"), "m1 to be alone")
    refused_until_space_is_freed("m1", "init", "--force-new-cluster")
    with here.full_disk("w1"):
        here.do("w1", "leave", "--force")
    assert "Error" not in here.do("w1", "info")
    w1.heal()
    token = here.pyswarm("join-token", "-q", "manager", on="m1").strip()
    refused_until_space_is_freed("w1", "join", "--token", token, f"{m1.address}:{API_PORT}")
    here.do("w1", "leave", "--force")
    refused_until_space_is_freed("w1", "restore", *files)
    here.do("w1", "update", "--autolock")
    key = here.pyswarm("unlock-key", "-q", on="w1")
    here.restart("w1")
    with here.full_disk("w1"):
        here.type("w1", "unlock", input=key)
    here.until(lambda: bool(here.nodes(on="w1")), "w1 to answer once there is free space")


def test_managers_are_locked_renewed_and_replaced_while_one_has_a_full_disk(site: Callable[..., Site]):
    here = site(managers=3, workers=0)
    for name in here.lab.hosts:
        here.switch_on_with_a_small_disk(name)
    here.lab.form_cluster()

    def until_all_take_part() -> None:
        here.until(lambda: "3 of 3 managers in reach" in here.type("m3", "raft", "status").stdout, "m3 to be back", 120)

    with here.full_disk("m3"):
        here.do("m1", "update", "--autolock")
        here.do("m1", "unlock-key", "--rotate")
    until_all_take_part()
    key = here.pyswarm("unlock-key", "-q")
    m3 = here.lab.host("m3")
    read_log = ("cat", f"{m3.state}/var/log/pyswarm/pyswarm-manager.log")
    here.until(lambda: "autolock" in m3.run(*read_log).stdout, "m3 to have the key", 60)
    here.restart("m3")
    here.do("m3", "unlock", input=key)
    with here.full_disk("m3"):  # as for a disk that was set back
        here.do("m1", "node", "demote", "m3")
        here.until(lambda: "2 of 2 managers" in here.pyswarm("raft", "status"), "m3 to be out")
        here.do("m1", "node", "promote", "--detach", "m3")
    until_all_take_part()
    with here.full_disk("m3"):  # as for a manager that is lost for good
        here.do("m1", "node", "demote", "m3")
        here.until(lambda: "2 of 2 managers" in here.pyswarm("raft", "status"), "m3 to be out")
        here.do("m1", "node", "rm", "--force", "m3")
        here.do("m3", "leave", "--force")
    here.join("m3", "manager", to="m1")
    until_all_take_part()
