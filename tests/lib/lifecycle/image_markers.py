"""Another project's built image and shipped file, and the Compose files with which a user would read them."""

import json
from typing import Any

from lib.lifecycle.actions import Turn
from lib.lifecycle.project import write_files
from lib.lifecycle.site import STACK
from lib.lifecycle.terminal import MARKER, Actor, Outcome, Violation
from lib.lifecycle.world import LifecycleWorld

from pyswarm.deploy.lab.topology import REGISTRY

_ON_MANAGER = {"placement": {"constraints": ["node.role==manager"]}, "update_config": {"monitor": "1s"}}
_READING_STACKS = {Actor.OPERATOR: f"{STACK}-reader", Actor.ADMIN: "review"}
"""The admin's copy of the marker must not be in one of the operator's stacks."""


def deploy_wiki(world: LifecycleWorld) -> None:
    folder = world.cluster.lab.directory / "wiki"
    service = {
        "build": ".",
        "entrypoint": ["sleep", "1000000"],
        "volumes": ["./marker.txt:/shipped.txt:ro"],
        "deploy": _ON_MANAGER,
    }
    dockerfile = f"FROM {world.image}\nCOPY marker.txt /\n"
    compose = json.dumps({"services": {"app": service}})
    write_files(folder, {"compose.yaml": compose, "Dockerfile": dockerfile, "marker.txt": MARKER})
    world.terminal.require("up", "-q", f"--file={folder}/compose.yaml")


def read_marker_in_images(turn: Turn) -> Outcome:
    """The reader prints the marker and fails, so that `up` shows its output. As a control, the admin must see it."""
    world, stack = turn.world, _READING_STACKS[turn.actor]
    folder = world.cluster.lab.directory / stack
    for keys in turn.random.sample(_readers(turn), 4 if turn.actor is Actor.OPERATOR else 1):
        reader = {"entrypoint": ["sh", "-c", "cat /copy/*.txt; exit 1"], "restart": "no", "deploy": _ON_MANAGER, **keys}
        write_files(folder, {"compose.yaml": json.dumps({"services": {"reader": reader}, "volumes": {"copy": {}}})})
        world.terminal.note(json.dumps(keys))
        outcome = world.terminal.run("up", f"--file={folder}/compose.yaml", actor=turn.actor)
        if turn.actor is Actor.ADMIN and MARKER not in outcome.output:
            raise Violation(f"the admin did not read the marker with {keys}")
    return turn.attempt("down", f"--name={stack}", "--volumes", "--rmi=local")


def _readers(turn: Turn) -> list[dict[str, Any]]:
    """Return service keys that put the marker into /copy."""
    base = turn.world.image
    container = json.loads(turn.world.cluster.pyswarm("service", "inspect", "wiki_app"))[0]["Spec"]["TaskTemplate"]
    built, shipped = container["ContainerSpec"]["Image"], container["ContainerSpec"]["Mounts"][0]["Source"]
    # The operator's CLI would look up a service's unknown image in Docker Hub, so that name is in the lab's registry.
    runnable = f"{REGISTRY}/copy@{built.partition('@')[2]}" if turn.actor is Actor.OPERATOR else built

    def build(dockerfile: str, **keys: Any) -> dict[str, Any]:
        return {"build": {"dockerfile_inline": dockerfile, **keys}}

    def mount(**keys: str) -> dict[str, Any]:
        return {"image": base, "volumes": [{"target": "/copy", **keys}]}

    return [
        {"image": runnable, "entrypoint": ["sh", "-c", "cat /marker.txt; exit 1"]},
        build("FROM wiki_app\nRUN cat /marker.txt; exit 1\n"),
        build(f"FROM {base}\nCOPY --from={built} /marker.txt /copy/\n"),
        build(f"FROM {base}\nRUN --mount=from={shipped},target=/copy cat /copy/*.txt; exit 1\n"),
        build(f"FROM {base}\nCOPY --from=wiki / /copy/\n", additional_contexts={"wiki": f"docker-image://{shipped}"}),
        mount(type="image", source=built),
        mount(type="image", source=shipped),
        mount(type="volume", source="copy", **{"x-seed": shipped}),
    ]
