"""Config of a locally built image: its history, its timestamps, and the settings it inherits from a container."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from msgspec import Struct

from pyswarm.agent_runtime.builder.plan.steps import Step

_COMMENT = "buildkit.dockerfile.v0"
_MERGED = ("Labels", "ExposedPorts", "Volumes")
_REPLACED = ("User", "WorkingDir", "StopSignal", "Healthcheck", "Shell", "OnBuild")


class Made(Struct, frozen=True):
    """An image under construction: its layers by diff id, its history, and the time of its last change ("" = never)."""

    stack: tuple[str, ...] = ()
    history: tuple[Mapping[str, Any], ...] = ()
    created: str = ""


def moment(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")


def made_of(config: Mapping[str, Any]) -> Made:
    """Return the state of a base image. Layers missing from its history get an entry, so that later entries stay
    aligned.
    """
    stack = tuple(config["rootfs"]["diff_ids"])
    history = [entry for entry in config["history"] if isinstance(entry, dict)]
    untold = len(stack) - sum(not entry.get("empty_layer") for entry in history)
    return Made(stack, (*history, *[{}] * untold), str(config.get("created") or ""))


def after(made: Made, step: Step, stack: tuple[str, ...], at: float | None) -> Made:
    """Return the state after a step. A step without a time takes the previous one's, so that a fully cached build
    reproduces the same image.
    """
    if not step.history:
        return made
    created = moment(at) if at is not None else made.created or moment(0)
    entry = {"created": created, "created_by": step.history, "comment": _COMMENT}
    return Made(stack, (*made.history, entry if step.action else {**entry, "empty_layer": True}), created)


def image_config(document: Mapping[str, Any], made: Made) -> dict[str, Any]:
    rootfs = {"type": "layers", "diff_ids": made.stack}
    return {**document, "created": made.created or moment(0), "rootfs": rootfs, "history": made.history}


def with_layer(made: Made, diff_id: str, at: float, **told: str) -> Made:
    """Return the state plus the layer of a commit or an import. `history` holds the fields of its history entry."""
    entry = {"created": moment(at)} | {name: text for name, text in told.items() if text}
    return Made((*made.stack, diff_id), (*made.history, entry), moment(at))


def merged(below: Mapping[str, Any], above: Mapping[str, Any]) -> dict[str, Any]:
    """Merge one `config` object over another. An entrypoint, even an empty one, clears the inherited command."""
    config = dict(below) | {name: above[name] for name in _REPLACED if above.get(name)}
    for name in _MERGED:
        config[name] = {**(below.get(name) or {}), **(above.get(name) or {})}
    lines: Sequence[str] = [*(below.get("Env") or ()), *(above.get("Env") or ())]
    config["Env"] = [line for line in {line.partition("=")[0]: line for line in lines}.values() if "=" in line]
    if above.get("Entrypoint"):
        config |= {"Entrypoint": list(filter(None, above["Entrypoint"][:1])) + above["Entrypoint"][1:], "Cmd": None}
    if above.get("Cmd"):
        config["Cmd"] = above["Cmd"]
    return {name: value for name, value in config.items() if value}
