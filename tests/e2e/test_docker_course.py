"""A first Docker course, typed in the shell of a lab's owner. The tests share one lab, and run in this order."""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from lib.labs.student import Student, new_student
from peers.docker_api import clients

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

IMAGE = "registry:5000/web:1"
DOCKERFILE = f"""FROM {IMAGE}
COPY index.html /site/
ENTRYPOINT []
CMD ["httpd", "-f", "-h", "/site"]
"""
COMPOSE_FILE = """services:
  shop:
    build: .
    init: true
    ports: ["8093:80"]
    volumes: ["./shop:/site"]
"""


@dataclass(frozen=True)
class Course:
    student: Student
    has_root: bool

    def type(self, script: str, *, fails: bool = False) -> str:
        return self.student.type(script, fails=fails)

    def wait_for_page(self, port: int | str, text: str) -> None:
        self.student.wait_until(f"busybox wget -qO- http://127.0.0.1:{port}/ | grep '{text}'")

    def lab(self, verb: str, arguments: str = "") -> str:
        if not self.has_root:
            return self.type(f"pyswarm lab {verb} {arguments}")
        name = f"c{os.getpid()}"  # root's labs share the machine's cgroups
        return self.as_root(f"SUDO_UID={self.student.user.uid} pyswarm lab {verb} --name {name} {arguments}")

    def as_root(self, script: str) -> str:
        """Run a script on the student's machine."""
        machine = ["nsenter", f"--target={self.student.machine_pid}", "--net", "--mount"]
        variables = ["env", "-i", f"PATH={self.type('echo $PATH').strip()}"]
        done = subprocess.run([*machine, *variables, "sh", "-ec", script], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextmanager
    def occupied(self, port: int) -> Iterator[None]:
        listen = f"import socket; s = socket.create_server(('127.0.0.1', {port})); print(flush=True); input()"
        command = self.student.command(f"python -c {shlex.quote(listen)}")
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
            program.stdout.readline()
            try:
                yield
            finally:
                program.communicate(b"\n")


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(False, id="without root"),
        pytest.param(True, id="behind sudo", marks=pytest.mark.thorough),
    ],
)
def course(request: pytest.FixtureRequest) -> Iterator[Course]:
    with new_student() as student, ExitStack() as stack:
        course = Course(student, has_root=request.param)
        if course.has_root:
            disk = student.home.parent / "root"
            (disk / "lib").mkdir(parents=True)
            (disk / "passwd").write_text(course.type("cat /etc/passwd"))
            course.as_root(f"mount --bind {disk}/lib /var/lib; mount --bind {disk}/passwd /etc/passwd")
            stack.callback(course.lab, "down", "--if-exists")

        screen = course.lab("up", "--uplink --bare --managers 1 --workers 1")
        (student.home / "docker.env").write_text(re.findall(r"export DOCKER_HOST=.*", screen)[0])
        (student.home / "Dockerfile").write_text(DOCKERFILE)
        (student.home / ".dockerignore").write_text("*\n!index.html\n")
        (student.home / "compose.yaml").write_text(COMPOSE_FILE)
        course.type("echo built > index.html; mkdir site shop; echo mounted > site/index.html")
        yield course


def test_images_and_containers(course: Course) -> None:
    assert "Containers:" in course.type("pyswarm info")
    assert IMAGE.removesuffix(":1") in course.type(f"pyswarm pull -q {IMAGE} > /dev/null; pyswarm images")
    course.type("pyswarm build -t localhost/site .")
    assert course.type("pyswarm run --rm localhost/site cat /site/index.html") == "built\n"
    assert course.type("echo piped | pyswarm run --rm -i localhost/site cat") == "piped\n"

    container = course.type("pyswarm run -d --init --name web localhost/site sh -c 'echo ready; sleep 999'").strip()
    assert course.type(f"pyswarm ps --format '{{{{.Names}}}}'; pyswarm logs {container[:12]}") == "web\nready\n"
    assert course.type("pyswarm inspect -f '{{.State.Status}}' web") == "running\n"
    course.type("pyswarm cp site/index.html web:/copied; pyswarm exec web test -s /copied")
    course.type("pyswarm commit web localhost/changed")
    assert course.type("pyswarm run --rm localhost/changed cat /copied") == "mounted\n"
    assert "no such container" in course.type("pyswarm rm -f web; pyswarm logs web", fails=True)


def test_volumes_and_networks(course: Course) -> None:
    course.type("pyswarm volume create data; pyswarm run --rm -v data:/data localhost/site touch /data/kept")
    assert course.type("pyswarm volume ls -q; pyswarm run --rm -v data:/data localhost/site ls /data") == "data\nkept\n"

    for name, flags, scope in (("front", "", "swarm"), ("back", "-d bridge", "local")):
        course.type(f"pyswarm network create {flags} {name}")
        course.type(f"pyswarm run -d --init --name api --network {name} localhost/site")
        assert course.type(f"pyswarm run --rm --network {name} localhost/site wget -qO- http://api/") == "built\n"
        assert scope in course.type(f"pyswarm network ls -f name={name}; pyswarm rm -f api")
    course.type("pyswarm network rm back; pyswarm volume rm data; pyswarm system prune -f")


def test_ports_open_on_the_machine_and_folders_are_mounted(course: Course) -> None:
    course.type('pyswarm run -d --init --name first -p 8090:80 -p 8090:53/udp -v "$PWD/site":/site localhost/site')
    course.type("pyswarm run -d --init --name second -p 127.0.0.1:8091:80 -v ./site:/site localhost/site")
    course.type("pyswarm run -d --init --name third -P localhost/site")
    port = course.type("pyswarm port third 80").rpartition(":")[2].strip()
    for number, text in ((8090, "mounted"), (8091, "mounted"), (port, "built")):
        course.wait_for_page(number, text)
    assert "127.0.0.1:8090" in course.type("ss --udp --listening --numeric")

    on_w1 = f"pyswarm --node w1 run -d --init --name fourth -p 8090:80 -p 8092:80 {IMAGE}"
    assert "port 8090/tcp of 127.0.0.1 leads to a container on m1" in course.type(on_w1)
    course.wait_for_page(8092, "image version 1")
    course.type("pyswarm rm -f first second third")
    course.wait_for_page(8090, "image version 1")
    course.type("pyswarm --node w1 rm -f fourth")
    course.student.wait_until("! ss --tcp --udp --listening --numeric | grep :809")


def test_a_port_that_cannot_open_is_named_with_its_remedy(course: Course) -> None:
    with course.occupied(8090):
        output = course.type("pyswarm run -d --init --name busy -p 8090:80 -p 81:80 localhost/site")
    assert "port 8090/tcp of 127.0.0.1 does not lead to the lab: another program uses it" in output
    assert ("without root cannot open a port below 1024" in output) != course.has_root
    assert "8090" not in course.type("pyswarm restart busy")
    course.wait_for_page(8090, "built")
    course.type("pyswarm rm -f busy")


def test_services_use_the_images_of_the_course(course: Course) -> None:
    assert "site" in course.type("pyswarm image ls --cluster")
    output = course.type(
        "pyswarm service create -d --init --name site --constraint node.hostname==w1 -p 82:80 localhost/changed"
    )
    assert ("without root cannot open a port below 1024" in output) != course.has_root
    course.student.wait_until("pyswarm service ls | grep 1/1")
    assert course.type("pyswarm exec site.1 cat /copied").endswith("\nmounted\n")
    assert course.type("pyswarm inspect -f '{{.Spec.Name}}' site") == "site\n"
    course.type("pyswarm service rm site")


def test_docker_and_compose_work_after_the_printed_line(course: Course) -> None:
    if "28" not in clients.install():
        pytest.skip("Docker's clients come from conda-forge, and micromamba is not installed")
    programs = clients.PROGRAMS["28"].parent
    course.type(f"mkdir -p .docker/cli-plugins; ln -s {programs}/docker-{{compose,buildx}} .docker/cli-plugins")

    def docker(script: str) -> str:
        return course.type(f". ./docker.env; PATH={programs}:$PATH; {script}")

    docker("echo docker > index.html; docker build -q -t localhost/other .")
    docker("docker run -d --init --name fifth -p 8090:80 localhost/other")
    course.wait_for_page(8090, "docker")
    assert docker("echo piped | docker exec -i fifth cat; pyswarm ps --format '{{.Names}}'") == "piped\nfifth\n"

    docker("docker rm -f fifth; echo composed > shop/index.html; docker compose up -d")
    course.wait_for_page(8093, "composed")
    docker("docker compose down")


def test_another_user_is_refused(course: Course) -> None:
    folder = Path(course.type(". ./docker.env; echo ${DOCKER_HOST#unix://}").strip()).parent
    modes = course.type(f"stat --format '%a %u' {folder}/* {folder.parents[3]}/uplink.sock").splitlines()
    assert [mode.split()[1] for mode in modes] == [str(course.student.user.uid)] * 6
    assert all(mode.split()[0].endswith("00") for mode in modes)

    connect = f"import socket; socket.socket(socket.AF_UNIX).connect('{folder}/docker.sock')"
    as_nobody = f"setpriv --reuid 65534 --regid 65534 --clear-groups /usr/bin/python3 -c {shlex.quote(connect)}"
    assert "Permission denied" in course.as_root(f"! {as_nobody} 2>&1")

    course.type("pyswarm user create alice --role viewer --credentials | pyswarm context create alice --credentials -")
    assert "is not the one of the lab's owner" in course.type("pyswarm --context alice ps", fails=True)


def test_a_host_leaves_and_joins(course: Course) -> None:
    assert "This node is a worker" in course.type("pyswarm --node w1 node ls", fails=True)
    assert re.search(r"lab exec .*w1 pyswarm", course.type("pyswarm --node w1 doctor", fails=True))
    course.type("pyswarm --node w1 leave")
    assert "10.77.2.1:2377" in course.type("pyswarm --node w1 init")
    course.type("pyswarm --node w1 leave --force")
    assert "as a manager" in course.type("pyswarm --node w1 join --token $(pyswarm join-token -q manager) m1:2377")


def test_a_host_that_is_down_is_named_and_not_started_on_the_machine(course: Course) -> None:
    course.lab("kill", "m1")
    for command in ("ps", "run site", "--node m1 service ls", "volume prune -f", "init"):
        assert "host m1 of the lab is down" in course.type(f"pyswarm {command}", fails=True)
    assert "the lab has no host w7" in course.type("pyswarm --node w7 ps", fails=True)
    assert course.type(". ./docker.env; ls $(dirname ${DOCKER_HOST#unix://})") == ""
