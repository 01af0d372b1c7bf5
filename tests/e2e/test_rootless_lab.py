"""An ordinary user runs a lab with `pyswarm lab`, from its start to its removal. The tests run in this order."""

import re
from collections.abc import Iterator

import pytest
from lib.labs.student import Student, new_student

from pyswarm.deploy.lab.cgroups import cgroup_paths

pytestmark = [pytest.mark.journey("a lab without root"), pytest.mark.timeout(300)]

LABS = ".local/share/pyswarm-lab"
EXAMPLE = "busybox wget -qO- http://127.0.0.1:8077/"
WRITES_WHEN_STOPPED = (
    "trap 'sleep 2; echo stopped >> /data/log; exit' TERM; echo started >> /data/log; sleep 999 & wait"
)


@pytest.fixture(scope="module")
def student() -> Iterator[Student]:
    with new_student() as student:
        yield student


def nodes(student: Student) -> list[str]:
    return sorted(student.type("pyswarm node ls --format '{{.Hostname}} {{.Status}}'").splitlines())


def test_the_first_screen_has_a_line_for_each_step_and_a_url_that_answers(student: Student) -> None:
    screen = student.type("pyswarm lab up --uplink --managers 1 --workers 1")
    assert re.findall(r"^(\w+) .* done \(", screen, re.MULTILINE) == ["Starting", "Booting", "Forming", "Deploying"]
    assert len(screen.splitlines()) < 20
    assert "sudo" not in screen
    assert "The example is at http://127.0.0.1:8077" in screen
    assert "image version 1" in student.type(EXAMPLE)
    assert student.type("pyswarm lab ls --all").splitlines()[1].split()[:4] == ["lab", "2/2", "yes", "no"]


def test_a_host_is_cut_off_and_killed(student: Student) -> None:
    reach_registry = "pyswarm lab exec w1 timeout 2 busybox wget -qO- http://registry:5000/v2/"
    student.type("pyswarm lab partition w1")
    student.type(reach_registry, fails=True)
    student.type(f"pyswarm lab heal w1; {reach_registry}")

    student.type("pyswarm lab kill w1")
    student.wait_until("pyswarm node ls | grep 'w1 *Down'")
    student.wait_until("pyswarm service ls | grep 6/6")
    assert "image version 1" in student.type(EXAMPLE)


def test_a_stopped_lab_keeps_its_data_and_an_edited_configuration(student: Student) -> None:
    student.type("pyswarm service scale --detach web_web=1")
    student.type(
        "pyswarm service create --detach --name keeper --constraint node.hostname==m1 --mount src=kept,dst=/data "
        f'--entrypoint sh registry:5000/web:1 -c "{WRITES_WHEN_STOPPED}"'
    )
    log = f"{LABS}/lab/hosts/m1/var/lib/pyswarm/runtime/volumes/kept/_data/log"
    student.wait_until(f"test -s {log}")
    student.type(f"echo 'reserve.pids = 777' >> {LABS}/lab/hosts/m1/etc/pyswarm/config.toml")

    # With job control, the signal reaches the command's children too, as Ctrl-C does.
    student.type(
        "set -m; pyswarm lab stop > screen & until grep -qs Shutting screen; do sleep 0.1; done; sleep 1; "
        "kill -INT %1; wait $!"
    )
    assert student.processes() == []
    assert student.type(f"cat {log}") == "started\nstopped\n"
    assert "`pyswarm lab up` starts it again" in student.type("pyswarm service ls", fails=True)

    screens = student.type("pyswarm lab up & pyswarm lab up || true; wait")
    assert screens.count("lab lab is up") == 1
    assert "another command is changing lab lab" in screens
    assert "Deploying" not in screens
    assert nodes(student) == ["m1 Ready", "w1 Ready"]
    assert student.type("""pyswarm lab exec m1 pyswarm info --format '{{index .Settings "reserve.pids"}}'""") == "777\n"
    student.wait_until(f"test $(grep -c started {log}) = 2")


def test_a_new_host_stays_outside_until_the_user_joins_it(student: Student) -> None:
    join = student.type("pyswarm lab add --no-join").splitlines()[-1]
    student.type("pyswarm lab up")
    assert nodes(student) == ["m1 Ready", "w1 Ready"]

    student.type(join)
    student.wait_until("pyswarm node ls | grep 'w2 *Ready'")
    student.type("pyswarm lab rm w2")
    assert nodes(student) == ["m1 Ready", "w1 Ready"]
    assert not (student.home / LABS / "lab/hosts/w2").exists()


def test_a_host_with_a_volume_or_the_last_manager_is_not_removed(student: Student) -> None:
    assert "would delete its volumes: kept" in student.type("pyswarm lab rm m1", fails=True)
    assert "last manager" in student.type("pyswarm lab rm --force m1", fails=True)
    assert nodes(student) == ["m1 Ready", "w1 Ready"]


def test_a_new_manager_replaces_the_first_one(student: Student) -> None:
    student.type("pyswarm lab add --manager; pyswarm lab rm --force m1; pyswarm lab up")
    assert nodes(student) == ["m2 Ready", "w1 Ready"]
    student.wait_until(EXAMPLE)


def test_lab_up_names_the_former_entry_of_a_host_that_has_left(student: Student) -> None:
    student.type("pyswarm --node w1 leave")
    remedy = re.search(r"`(pyswarm node rm --force \w+)`", student.type("pyswarm lab up"))
    assert remedy is not None
    student.type(remedy[1])
    assert nodes(student) == ["m2 Ready", "w1 Ready"]


def test_lab_up_reports_a_typo_in_a_configuration(student: Student) -> None:
    config = f"{LABS}/lab/hosts/w1/etc/pyswarm/config.toml"
    screen = student.type(f"echo 'reserve.pidz = 7' >> {config}; pyswarm lab up; sed -i /pidz/d {config}")
    assert re.search(r"Warning: host w1 .*reserve.pidz", screen)


def test_lab_up_forms_a_new_cluster_after_the_only_manager_has_left(student: Student) -> None:
    student.type("pyswarm --node m2 leave --force")
    remedy = re.search(r"`(pyswarm lab exec w1 .*?)`", student.type("pyswarm lab up", fails=True))
    assert remedy is not None
    student.type(f"{remedy[1]}; pyswarm lab up --bare")
    assert nodes(student) == ["m2 Ready", "w1 Ready"]


def test_nothing_is_left_after_lab_down(student: Student) -> None:
    student.type("pyswarm lab down")
    assert student.processes() == []
    assert student.type("pyswarm context ls --quiet") == "default\n"
    assert not (student.home / LABS).exists()
    assert cgroup_paths(f"pyswarm-lab-{student.user.uid}/pyswarm-lab") == []


def test_a_lab_whose_folder_is_deleted_powers_off(student: Student) -> None:
    student.type("pyswarm lab up --uplink --managers 1 --workers 0 --bare")
    student.type(f"rm {LABS}/lab/lab.json")  # `rm -rf` gets that far, but fails on the files of other ids
    assert student.processes() == []
