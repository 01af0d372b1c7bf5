"""What the nodes of a lab without root run, and what they refuse. The tests share one lab with the hosts m1 and w1."""

import tarfile
from collections.abc import Iterator

import pytest
from lib.applications.postgres import POSTGRES
from lib.images.debian_image import USER_ID, debian_image
from lib.labs.student import Student, new_student

from pyswarm.deploy.lab.images import write_layout

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

WEB = "registry:5000/web:1"
M1, W1 = "pyswarm lab exec m1", "pyswarm lab exec w1"
SHELL = f"{M1} pyswarm run --rm --entrypoint sh"
REMEDY = "Start a lab with root: `sudo pyswarm lab up --uplink`."

DOCKERFILE = f"""\
FROM {WEB}
RUN mkdir -p /app/replaced && touch /app/deleted /app/kept /app/replaced/old
RUN rm -r /app/deleted /app/replaced && mkdir /app/replaced && touch /app/replaced/new
ADD forged.tar /
"""

SHOP = f"""\
services:
  front:
    image: {WEB}
    entrypoint: [sh, -c, 'exec httpd -f -p $$(hostname -i):80 -h /site']
    init: true
    volumes: [./site:/site]
    ports: ["8090:80", "shop.localhost:80/http"]
    deploy: {{placement: {{constraints: [node.hostname==w1]}}}}
  client:
    image: {WEB}
    user: "1000"
    entrypoint: [sleep, "999"]
    init: true
    read_only: true
    secrets: [token]
    deploy: {{placement: {{constraints: [node.hostname==m1]}}}}
secrets:
  token: {{file: ./token}}
"""


@pytest.fixture(scope="module")
def student() -> Iterator[Student]:
    with new_student() as student:
        student.type("pyswarm lab up --uplink --bare --managers 1 --workers 1")
        yield student


def write_archive(student: Student, name: str, *entries: tarfile.TarInfo) -> None:
    with tarfile.open(student.home / name, "w", format=tarfile.PAX_FORMAT) as archive:
        for entry in entries:
            archive.addfile(entry)


def tar_entry(name: str, **fields: object) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(name)
    for field, value in fields.items():
        setattr(entry, field, value)
    return entry


def test_postgres_keeps_its_rows_and_its_user_when_its_volume_moves(student: Student) -> None:
    image = "registry:5000/postgres:1"
    write_layout(debian_image(POSTGRES), student.home / "postgres.tar", image)
    student.type(f"{M1} pyswarm load --input $HOME/postgres.tar; {M1} pyswarm push {image}")
    student.type(f"pyswarm service create --name db --mount src=rows,dst=/data {image}")
    psql = "pyswarm service exec db psql -XAtq -h /tmp -c"
    student.wait_until(f"{psql} 'insert into rows values (7)'")

    node = student.type("pyswarm service ps db --format '{{.Node}}'").split()[-1]
    student.type(f"pyswarm volume move rows --to {'w1' if node == 'm1' else 'm1'}")

    student.wait_until(f"{psql} 'select id from rows' | grep -x 7")
    assert student.type("pyswarm service exec db stat -c %u /data/pg").split()[-1] == str(USER_ID)
    student.type("pyswarm service rm db")


def test_a_built_image_has_its_deletions_also_after_a_pull_and_cannot_forge_any(student: Student) -> None:
    image = "registry:5000/built:1"
    student.type(f"mkdir build; cat > build/Dockerfile <<'END'\n{DOCKERFILE}END")
    opaque = {"SCHILY.xattr.user.overlay.opaque": "y"}
    write_archive(
        student,
        "build/forged.tar",
        tar_entry("app", type=tarfile.DIRTYPE, mode=0o755, pax_headers=opaque),
        tar_entry("app/device", type=tarfile.CHRTYPE, devmajor=1, devminor=3),
    )
    student.type(f"{M1} pyswarm build --tag {image} $HOME/build; {M1} pyswarm push {image}; {W1} pyswarm pull {image}")

    for host in (M1, W1):
        files = student.type(f"{host} pyswarm run --rm --entrypoint find {image} /app -mindepth 1").split()
        assert sorted(files) == ["/app/kept", "/app/replaced", "/app/replaced/new"]


def test_a_container_is_killed_at_its_memory_limit(student: Student) -> None:
    student.type(f"{M1} pyswarm run --name greedy --memory 16m --entrypoint tail {WEB} /dev/zero", fails=True)
    assert student.type(f"{M1} pyswarm inspect greedy --format '{{{{.State.OOMKilled}}}}'").strip() == "true"


def test_ulimits_and_the_oom_score_are_reduced_to_what_the_user_has(student: Student) -> None:
    report = "ulimit -Hn; cat /proc/self/oom_score_adj"
    inside = student.type(f"{SHELL} --ulimit nofile=-1 --oom-score-adj -900 {WEB} -c '{report}'")
    assert inside.split()[-2:] == student.type(report).split()


def test_a_project_is_reached_by_its_name_through_the_mesh_and_by_its_route(student: Student) -> None:
    """`front` listens only on its overlay address, and only w1 runs it."""
    student.type("mkdir -p shop/site; echo welcome > shop/site/index.html; echo secret > shop/token")
    student.type(f"cd shop; cat > compose.yaml <<'END'\n{SHOP}END\npyswarm up")

    client = "pyswarm service exec shop_client"
    assert student.type(f"{client} wget -qO- front").endswith("welcome\n")
    assert student.type(f"{client} cat /run/secrets/token").endswith("secret\n")
    # From w1, the connection returns to the node that it came from.
    for host in (M1, W1):
        assert student.type(f"{host} timeout 10 busybox wget -qO- http://m1:8090/") == "welcome\n"
    student.wait_until("busybox wget -qO- --header 'Host: shop.localhost' http://127.0.0.1:8880/ | grep welcome")


@pytest.mark.parametrize(
    ("command", "subject"),
    [
        ("pyswarm volume create --driver cluster refused", "a cluster volume"),
        (f"pyswarm service create --mount src=refused,dst=/data,volume-driver=cluster {WEB}", "a cluster volume"),
        (f"{M1} pyswarm volume create -o type=ext4 -o device=/dev/none refused", "a volume of the type ext4"),
        (f"{SHELL} --volume refused:/data --storage-opt size=100m {WEB}", "a limit on the writable layer"),
        (f"{SHELL} --userns auto {WEB}", "a user namespace"),
        (f"{SHELL} --user 100000 {WEB}", "the user or group ID 100000"),
    ],
)
def test_what_needs_root_is_refused_by_name(student: Student, command: str, subject: str) -> None:
    message = student.type(command, fails=True)
    assert subject in message
    assert REMEDY in message
    assert "refused" not in student.type(f"{M1} pyswarm volume ls; pyswarm volume ls --cluster")


def test_an_image_with_an_owner_outside_the_mapped_ids_is_refused(student: Student) -> None:
    write_archive(student, "foreign.tar", tar_entry("etc/foreign", uid=100_000))
    message = student.type(f"{M1} pyswarm import $HOME/foreign.tar", fails=True)
    assert "etc/foreign has the user or group ID 100000" in message


def test_the_nodes_have_raised_no_alarm_about_missing_privileges(student: Student) -> None:
    logs = student.type("grep -hE ' (WARNING|ERROR) ' .local/share/pyswarm-lab/lab/hosts/*/var/log/pyswarm/*.log || :")
    for text in ("not permitted", "Permission denied", "unreachable nodes", "this kernel cannot"):
        assert text not in logs
