"""The comparison behind `make test-compose-projects` notices each kind of difference."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
from lib.projects.project_folder import Folder
from peers.compose_comparison import differences

from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.cli.library.projects.pipeline import translate_project

COMPOSE = """\
services:
  web:
    image: a
    command: [a, $$b]
    environment: {A: "1"}
    ports: ["127.0.0.1:80:8080"]
    volumes: ["./conf:/conf:ro", "./data:/data", "logs:/logs", "/srv:/srv"]
volumes: {logs: {}, other: {}}
"""


def test_each_change_of_composes_result_is_a_difference(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = Folder(tmp_path, monkeypatch).write({"compose.yaml": COMPOSE, "conf/a.conf": "x"})
    translation = translate_project(folder.load(), DeployedMounts())
    services = [{"name": spec.name, "spec": spec} for spec in translation.stack.services]
    plan = msgspec.to_builtins({"stack": "shop", "services": services, "mounts": translation.mounts.rows})
    port = {"host_ip": "127.0.0.1", "published": "80", "target": 8080, "protocol": "tcp"}
    mounts: list[dict[str, Any]] = [
        {"type": "bind", "source": f"{folder.path}/conf", "target": "/conf", "read_only": True},
        {"type": "bind", "source": f"{folder.path}/data", "target": "/data"},
        {"type": "volume", "source": "logs", "target": "/logs"},
        {"type": "bind", "source": "/srv", "target": "/srv"},
    ]
    web = {"command": ["a", "$$b"], "environment": {"A": "1"}, "ports": [port], "volumes": mounts}

    def compare(**services: object) -> list[str]:
        volumes = {key: {"name": f"shop_{key}"} for key in ("logs", "other")}
        config = {"name": "shop", "services": services, "volumes": volumes}
        return differences(config, plan, directory=folder.path, home=tmp_path / "home")

    changes: list[dict[str, Any]] = [{"command": ["a"]}, {"entrypoint": []}, {"user": "1"}, {"working_dir": "/a"}]
    changes += [{"environment": {}}, {"ports": [port | {"host_ip": ""}]}, {"secrets": [{"source": "a"}]}]
    for mount in mounts:
        others = [other for other in mounts if other is not mount]
        source = "other" if mount["type"] == "volume" else f"{folder.path}/other"
        edits = ({"source": source}, {"target": "/other"}, {"read_only": "read_only" not in mount})
        changes += [{"volumes": others}, *({"volumes": [*others, mount | edit]} for edit in edits)]

    assert compare(web=web) == []
    assert compare(web=web, db={})
    assert [change for change in changes if not compare(web=web | change)] == []
