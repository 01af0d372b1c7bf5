"""The awkward application with its PostgreSQL and nginx, in and out of a user namespace, on a lab or a virtual machine.

Besides the usual parts it has what a user namespace could break: a low port, a health check, a sidecar with a task
volume in memory, a secret that only one user may read and that is replaced in place, and a built image.
"""

import json
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path

from lib.applications.awkward_app import SETTINGS, awkward_stack
from lib.images.debian_image import USER_ID
from lib.vm.vm_node import until

Shell = Callable[[str], str]
"""Runs a script as root on a node and returns its output. It raises if the script fails."""

FIRST_MAPPED_ID = 1 << 30


class IsolatedSite:
    """The project `name` with its database on a volume of `driver`. The first of `nodes` is a manager."""

    def __init__(self, nodes: Sequence[Shell], address: str, name: str, *, image: str, driver: str, port: int) -> None:
        self._nodes, self.name, self._url = nodes, name, f"http://{address}:{port}"
        self._folder = f"/root/{name}"
        self._stack = awkward_stack(image, key_file=Path("key.txt"), ports=[f"{port}:80"])
        services = self._stack["services"]
        self._stack["volumes"] = {"data": {"driver": driver}}
        self._stack["secrets"]["token"] = {"external": True, "name": f"{name}_token"}
        shared = {"type": "task", "source": "shared", "target": "/shared", "task": {"memory": True}}
        token = {"source": "token", "target": "/token/value", "uid": str(USER_ID), "mode": 0o400}
        del services["web"]["image"]
        services["web"] |= {"build": "web", "volumes": [f"./settings:{SETTINGS}"], "storage_opt": {"size": "64m"}}
        services["db"]["secrets"] = [token | {"propagation": "in-place"}]
        services["db"]["healthcheck"] = {"test": ["CMD", "cat", "/token/value"], "interval": "5s", "timeout": "60s"}
        writer = ["sh", "-c", "echo sidecar > /shared/file; chmod 600 /shared/file; exec sleep 100000"]
        services["proxy"] |= {
            "user": "0",
            "environment": {"LISTEN": "80", "WORKER_USER": "postgres"},
            "volumes": [shared],
            "stop_grace_period": "1s",
            "sidecars": {"writer": {"image": image, "user": "0", "entrypoint": writer, "volumes": [shared]}},
        }
        nodes[0](f"""
            mkdir -p {self._folder}/web {self._folder}/settings; cd {self._folder}
            printf key > key.txt; echo '[shop]' > settings/settings.ini; chown {USER_ID}:{USER_ID} settings
            printf 'FROM {image}\\nUSER 0\\nRUN touch /built && chown 7:8 /built\\n' > web/Dockerfile
            printf first | pyswarm secret create {name}_token -""")

    def pyswarm(self, *words: str) -> str:
        return self._nodes[0](f"cd {self._folder}; pyswarm {shlex.join(words)}")

    def execute(self, service: str, script: str) -> list[str]:
        return self.pyswarm("service", "exec", f"{self.name}_{service}", "sh", "-ec", script).split()

    def up(self, userns_mode: str) -> None:
        for service in self._stack["services"].values():
            service["userns_mode"] = userns_mode
        self._nodes[0](f"echo {shlex.quote(json.dumps(self._stack))} > {self._folder}/compose.yaml")
        self.pyswarm("up")

    def request(self, path: str, method: str = "GET") -> str:
        body = self._nodes[0](f"curl -sS -m 60 --noproxy '*' -X {method} {self._url}{path} 2>&1 || true").strip()
        print(f"{method} {path}: {body}")
        return body

    def write_row(self, row: int) -> None:
        """The application gives up on its database after two seconds, which an emulated machine can need."""
        until(
            f"the row {row}", lambda: self.request(f"/{row}", "POST") == "" or str(row) in self.request("/rows").split()
        )

    def check_rows(self, *rows: int) -> None:
        until(f"the rows {rows}", lambda: sorted(self.request("/rows").split()) == sorted(map(str, rows)))

    def first_id(self) -> int:
        """Return the node's ID for root in the containers, which all have the same."""
        (first_id,) = {self.execute(service, "cat /proc/self/uid_map")[1] for service in ("db", "web", "proxy")}
        return int(first_id)

    def users_on_nodes(self, program: str) -> set[int]:
        lines = [line.split() for node in self._nodes for line in node("ps -eo uid:12=,comm=").splitlines()]
        return {int(uid) for uid, name, *_ in lines if name == program}

    def check_in_user_namespace(self) -> None:
        first_id = self.first_id()
        assert first_id > FIRST_MAPPED_ID
        assert first_id + USER_ID in self.users_on_nodes("postgres")
        assert {first_id, first_id + USER_ID} <= self.users_on_nodes("nginx")
        assert self.request("/") == "v1 key"
        assert self.execute("web", "stat -c %u:%g /built") == ["7:8"]
        assert self.execute("proxy", "stat -c %u /shared/file; cat /shared/file") == ["0", "sidecar"]

        self._nodes[0](f"printf second | pyswarm secret rotate {self.name}_token -")
        until("the new secret", lambda: self.execute("db", "cat /token/value") == ["second"])
        assert self.execute("db", "stat -c %u:%a /token/value") == [f"{USER_ID}:400"]

        self.pyswarm("service", "cp", "key.txt", f"{self.name}_web:/tmp/copied")
        self.pyswarm("service", "cp", "--archive", f"{self.name}_web:/built", "built")
        assert self.execute("web", "stat -c %u /tmp/copied") == ["0"]
        assert self._nodes[0](f"stat -c %u:%g {self._folder}/built").strip() == "7:8"

    def check_no_mapped_owners_on_disk(self) -> None:
        """Only the pipes of a container's output may belong to the node's IDs for its users."""
        owners = f"\\( -uid +{FIRST_MAPPED_ID} -o -gid +{FIRST_MAPPED_ID} \\)"
        search = f"find /var/lib/pyswarm/ -ignore_readdir_race -fstype tmpfs -prune -o ! -type p {owners} -print"
        assert [path for node in self._nodes for path in node(search).split()] == []

    def switch_on_and_off(self, while_on: Callable[[], None]) -> None:
        """Write a row without a user namespace, another one in it, and read both without it again."""
        self.up("host")
        self.write_row(1)
        self.up("auto")
        self.write_row(2)
        self.check_rows(1, 2)
        self.check_in_user_namespace()
        while_on()
        self.check_no_mapped_owners_on_disk()
        self.up("host")
        assert self.first_id() == 0
        self.check_rows(1, 2)
        assert self.request("/starts").startswith("v1 v1 v1")
