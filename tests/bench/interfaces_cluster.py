"""The inputs of the benchmark of interfaces. Each is created on first use, and is proportional to `services`."""

import time
from collections.abc import Callable
from functools import cached_property
from pathlib import Path
from typing import Any

import yaml
from interfaces_clients import TIMEOUT_SECONDS, Clients, spawn

STACK = "shop"
LOG_LINE = (
    'printf "10.0.%d.%d GET /api/orders/%d/items.json %s 5123 Mozilla/5.0 (X11; Linux x86_64) request-%d\\n", '
    'i % 200, i % 251, i * 7, i % 500 ? "200 OK" : "504 Timeout", i'
)
LINES_PER_HIT = 500


class Inputs:
    """The services of the stacks have no replicas, and those of `queue` fit on no node: containers are not timed."""

    def __init__(self, clients: Clients, image: str, services: int, folder: Path) -> None:
        self.services = services
        self.project_services = 5 * services // 2
        self.tasks = 10 * services
        self.bulk_lines = 1000 * services
        self.single_lines = 250 * services
        self.stream_bytes = 250_000 * services
        self.files = 10 * services
        self.backups = max(1, services // 20)
        self.created_since = time.time()
        self.versions: dict[str, int] = {}
        """The value of VERSION in each stack's file."""
        self._clients = clients
        self._image = image
        self._folder = folder

    # -- files

    def stack_file(self, stack: str, *, changed: bool = False) -> str:
        """Return a file in which each service has variables, labels, a secret, a config and a volume."""
        path = self._folder / f"{stack}.yaml"
        if stack not in self.versions or changed:
            self.versions[stack] = self.versions.get(stack, 0) + 1
            path.write_text(self._stack_text.replace("$VERSION", f"v{self.versions[stack]}"))
        return str(path)

    @cached_property
    def _stack_text(self) -> str:
        (self._folder / "payload").write_text("listen 8080\n" * 20)
        numbers = range(self.services)
        return yaml.safe_dump(
            {
                "services": {f"app{n}": self._service(n) for n in numbers},
                "volumes": {f"data{n}": {} for n in numbers},
                "secrets": {f"key{n}": {"file": "payload"} for n in numbers},
                "configs": {f"conf{n}": {"file": "payload"} for n in numbers},
            }
        )

    def _service(self, number: int) -> dict[str, Any]:
        return {
            "image": self._image,
            "environment": {"VERSION": "$VERSION", **{f"SETTING_{n}": f"value-{number}-{n}" for n in range(8)}},
            "volumes": [f"data{number}:/data"],
            "secrets": [f"key{number}"],
            "configs": [f"conf{number}"],
            "deploy": {"replicas": 0, "labels": {"team": f"team-{number % 7}"}},
        }

    @cached_property
    def project(self) -> str:
        """A Compose file whose services have a replica and a volume each."""
        numbers = range(self.project_services)
        services = {f"app{n}": {"image": self._image, "volumes": [f"data{n}:/data"]} for n in numbers}
        volumes: dict[str, object] = {f"data{n}": {} for n in numbers}
        path = self._folder / "compose.yaml"
        path.write_text(yaml.safe_dump({"name": "project", "services": services, "volumes": volumes}))
        return str(path)

    @cached_property
    def oversized_file(self) -> str:
        path, service = self._folder / "oversized.yaml", f"  app:\n    image: {self._image}\n"
        path.write_text("services:\n" + service * (max(self.services, 20) * 450_000 // len(service)))
        return str(path)

    @cached_property
    def oversized_dict(self) -> dict[str, object]:
        """Each level shares the list below it ten times."""
        shared: list[object] = ["value"]
        for _ in range(6 + len(str(self.services))):
            shared = [shared] * 10
        return {"name": "oversized", "services": {"app": {"image": self._image}}, "x-shared": shared}

    # -- objects

    @cached_property
    def stack(self) -> str:
        """It has two releases, which differ in every service."""
        self._clients.python.deploy(STACK, self.stack_file(STACK))
        self._clients.python.deploy(STACK, self.stack_file(STACK, changed=True))
        return STACK

    @cached_property
    def docker_stack(self) -> str:
        self.deploy_with_docker(self.stack_file("moby"))
        return "moby"

    def deploy_with_docker(self, file: str) -> bytes:
        return spawn("docker", "--host", self._clients.docker.host, "stack", "deploy", "--detach", "-c", file, "moby")

    @cached_property
    def volumes(self) -> None:
        for number in range(self.services):
            self._clients.docker.call("/volumes/create", {"Name": f"store{number}"})

    @cached_property
    def queue(self) -> str:
        """The id of a service whose tasks stay pending."""
        id = self._create("queue", f"--replicas={self.tasks}", "--constraint=node.labels.gpu==true", self._image)
        self._until(lambda: len(self._clients.python.tasks(service_ids=[id]).tasks) == self.tasks)
        return id

    @cached_property
    def bulk_log(self) -> str:
        return self._run("bulk", f"awk 'BEGIN {{ for (i = 0; i < {self.bulk_lines}; i++) {LOG_LINE} }}'")

    @cached_property
    def single_log(self) -> str:
        """The program pauses after each line, so that the runtime stores them one by one, as a web server's."""
        write = f"{LOG_LINE}; fflush(); for (pause = 0; pause < 300; pause++);"
        return self._run("single", f"awk 'BEGIN {{ for (i = 0; i < {self.single_lines}; i++) {{ {write} }} }}'")

    @cached_property
    def box(self) -> str:
        """The id of a running task with the file /tmp/large, and small files in /tmp/tree."""
        large = f"mkdir -p /tmp/tree; yes | tr y @ | head -c {2 * self.stream_bytes} | tr -d '\\n' > /tmp/large"
        tree = f"for n in $(seq {self.files}); do echo $n > /tmp/tree/file$n; done"
        service_id = self._run("box", f"{large}; {tree}", "--mount=source=saved,target=/saved")
        return self._clients.python.tasks(service_ids=[service_id]).tasks[0].id

    @cached_property
    def backed_up_volume(self) -> str:
        assert self.box
        spawn("pyswarm", "volume", "target", "create", f"--key-file={self._folder}/key", "t", f"{self._folder}/target")
        while len(self._clients.python.volume_backups("saved")) < self.backups:
            self._clients.python.backup_volume("saved")
        return "saved"

    def _run(self, name: str, script: str, *options: str) -> str:
        """Return the id of a service whose task has run the script, and still runs."""
        script = f"{script}; touch /done; exec sleep 100000"
        id = self._create(name, *options, "--log-opt=max-size=-1", "--entrypoint=/bin/sh", self._image, "-c", script)
        python = self._clients.python
        self._until(lambda: python.services([id])[0].running == 1)
        python.exec(id, "sh", "-c", "until [ -e /done ]; do sleep 0.1; done")
        return id

    def _create(self, name: str, *words: str) -> str:
        spawn("pyswarm", "service", "create", "--detach", f"--name={name}", *words)
        return self._clients.python.service(name).id

    def _until(self, holds: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not holds():
            assert time.monotonic() < deadline, "the input was not created in time"
            time.sleep(0.1)
