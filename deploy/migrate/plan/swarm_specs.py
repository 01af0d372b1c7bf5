"""Edit the spec of a Docker service to stop it, and to start it again (pure).

The update that stops a service also stores what it replaces, and where the tasks ran, in a label of that service.
"""

import json
import posixpath
from collections.abc import Collection, Sequence
from copy import deepcopy
from typing import Any, Final

import msgspec

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.plan.records import CRONJOB_ENABLE_LABEL, DockerService, DockerTask
from pyswarm.proto.model.objects import STACK_LABEL

LABEL: Final = "pyswarm.migrate.stopped"
NO_NODE: Final = "node.id==switched-to-pyswarm"
"""Stops a global service, which cannot be scaled. It also keeps a replicated one down after `docker service scale`."""
STACK_SUFFIX: Final = ".switched-to-pyswarm"
"""Takes a service out of its stack. `docker stack deploy` then fails to create it, because the name is in use."""


def docker_service(service: JsonObject, tasks: Sequence[DockerTask]) -> DockerService:
    """Return the record for an item of `GET /services`. `tasks` are its current ones."""
    spec: dict[str, Any] = deepcopy(dict(service.inner("Spec").sent))
    ports = service.inner("Endpoint").each("Ports")
    is_stopped = had_ended = False
    if label := (spec.get("Labels") or {}).pop(LABEL, ""):
        saved = json.loads(label)
        spec["Labels"] |= saved.get("labels", {})
        is_stopped = had_ended = saved.get("has_ended", False)
        if not had_ended:
            is_stopped = NO_NODE in _constraints(spec)
            _constraints(spec)[:] = [text for text in _constraints(spec) if text != NO_NODE]
            if "Replicated" in spec["Mode"]:
                spec["Mode"]["Replicated"]["Replicas"] = saved["replicas"]
            spec.setdefault("EndpointSpec", {})["Ports"] = saved["ports"]
        ports = tuple(map(JsonObject, saved["published_ports"]))
        tasks = msgspec.convert(saved["tasks"], list[DockerTask])
    return DockerService(
        id=service.text("ID"),
        spec=JsonObject(spec),
        tasks=tuple(tasks),
        published_ports=ports,
        is_stopped=is_stopped,
        had_ended=had_ended,
    )


def stopped_spec(service: DockerService) -> dict[str, Any]:
    """Return a spec without tasks and without ports: Docker's ingress network would keep listening on them.

    A service that has ended gets only other labels, because Docker would run it again when the rest is restored.
    """
    spec: dict[str, Any] = deepcopy(dict(service.spec.sent))
    labels = service.spec.text_map("Labels")
    replaced = {STACK_LABEL: service.stack + STACK_SUFFIX, CRONJOB_ENABLE_LABEL: "false"}
    replaced = {name: value for name, value in replaced.items() if name in labels}
    saved = {
        "replicas": service.spec.inner("Mode").inner("Replicated").integer("Replicas"),
        "ports": (spec.get("EndpointSpec") or {}).pop("Ports", []),
        "published_ports": [port.sent for port in service.published_ports],
        "tasks": msgspec.to_builtins(service.tasks),
        "labels": {name: labels[name] for name in replaced},
        "has_ended": service.has_ended,
    }
    spec["Labels"] = {**labels, **replaced, LABEL: json.dumps(saved)}
    if service.has_ended:
        return spec
    _constraints(spec).append(NO_NODE)
    if "Replicated" in spec["Mode"]:
        spec["Mode"]["Replicated"]["Replicas"] = 0
    return spec


def restored_spec(service: DockerService, volumes: Collection[str], node_ids: Collection[str]) -> dict[str, Any]:
    """Return the original spec, changed so that the new tasks get the data and the ports of the old ones.

    `volumes` are Docker's names of the borrowed volumes, and `node_ids` are all nodes of the swarm.
    """
    spec: dict[str, Any] = deepcopy(dict(service.spec.sent))
    if service.has_ended:
        return spec
    if not all(port.integer("PublishedPort") for port in service.spec.inner("EndpointSpec").each("Ports")):
        spec["EndpointSpec"]["Ports"] = [port.sent for port in service.published_ports]
    container = spec["TaskTemplate"]["ContainerSpec"]
    mounts = {posixpath.normpath(mount["Target"]): mount for mount in container.get("Mounts") or ()}
    # A new task would get a new anonymous volume.
    for target, name in (item for task in service.tasks for item in task.anonymous_volumes.items()):
        if name in volumes:
            mounts[target] = {**mounts.get(target, {}), "Type": "volume", "Source": name, "Target": target}
            container["Mounts"] = list(mounts.values())
    # Swarm does not know where data is, and would start the service on any node with an empty volume.
    has_data = any(mount.get("Source") in volumes or _is_data_bind(JsonObject(mount)) for mount in mounts.values())
    used = sorted({task.docker_node_id for task in service.tasks})
    is_pinned = any(text.replace(" ", "").startswith(("node.id==", "node.hostname==")) for text in _constraints(spec))
    if has_data and used and not is_pinned and "Replicated" in spec["Mode"] and (others := set(node_ids) - set(used)):
        pins = [f"node.id=={used[0]}"] if len(used) == 1 else [f"node.id!={id}" for id in sorted(others)]
        _constraints(spec).extend(pin for pin in pins if pin not in _constraints(spec))
    return spec


def _is_data_bind(mount: JsonObject) -> bool:
    return mount.text("Type") == "bind" and not mount.flag("ReadOnly") and not mount.text("Source").endswith(".sock")


def _constraints(spec: dict[str, Any]) -> list[str]:
    constraints: list[str] = spec["TaskTemplate"].setdefault("Placement", {}).setdefault("Constraints", [])
    return constraints
