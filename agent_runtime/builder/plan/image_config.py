"""Config of a locally built image: its history, its timestamps, and the settings it inherits from a container."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from msgspec import Struct

from pyswarm.agent_runtime.builder.plan.steps import Step

_COMMENT = "buildkit.dockerfile.v0"
_MERGED = ("Labels", "ExposedPorts", "Volumes")
_REPLACED = ("User", "WorkingDir", "StopSignal", "Healthcheck", "Shell", "OnBuild")


class ImageState(Struct, frozen=True):
    """An image under construction: its layers by diff id, its history, and the time of its last change ("" = never)."""

    stack: tuple[str, ...] = ()
    history: tuple[Mapping[str, Any], ...] = ()
    created: str = ""


def format_timestamp(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")


def state_from_config(config: Mapping[str, Any]) -> ImageState:
    """Return the state of a base image, with one history entry added for each layer that has none."""
    stack = tuple(config["rootfs"]["diff_ids"])
    history = [entry for entry in config["history"] if isinstance(entry, dict)]
    unlisted = len(stack) - sum(not entry.get("empty_layer") for entry in history)
    return ImageState(stack, (*history, *[{}] * unlisted), str(config.get("created") or ""))


def after_step(state: ImageState, step: Step, stack: tuple[str, ...], at: float | None) -> ImageState:
    """Return the state after a step. `at` defaults to the previous step's time, so cached builds are reproducible."""
    if not step.history:
        return state
    created = format_timestamp(at) if at is not None else state.created or format_timestamp(0)
    entry = {"created": created, "created_by": step.history, "comment": _COMMENT}
    return ImageState(stack, (*state.history, entry if step.action else {**entry, "empty_layer": True}), created)


def image_config(document: Mapping[str, Any], state: ImageState) -> dict[str, Any]:
    rootfs = {"type": "layers", "diff_ids": state.stack}
    return {**document, "created": state.created or format_timestamp(0), "rootfs": rootfs, "history": state.history}


def with_layer(state: ImageState, diff_id: str, at: float, **history: str) -> ImageState:
    """Return the state plus the layer of a commit or an import. `history` holds the fields of its history entry."""
    entry = {"created": format_timestamp(at)} | {name: text for name, text in history.items() if text}
    return ImageState((*state.stack, diff_id), (*state.history, entry), format_timestamp(at))


def merged(base: Mapping[str, Any], overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Merge one `config` object over another. An entrypoint, even an empty one, clears the inherited command."""
    config = dict(base) | {name: overrides[name] for name in _REPLACED if overrides.get(name)}
    for name in _MERGED:
        config[name] = {**(base.get(name) or {}), **(overrides.get(name) or {})}
    lines: Sequence[str] = [*(base.get("Env") or ()), *(overrides.get("Env") or ())]
    config["Env"] = [line for line in {line.partition("=")[0]: line for line in lines}.values() if "=" in line]
    if overrides.get("Entrypoint"):
        config |= {
            "Entrypoint": list(filter(None, overrides["Entrypoint"][:1])) + overrides["Entrypoint"][1:],
            "Cmd": None,
        }
    if overrides.get("Cmd"):
        config["Cmd"] = overrides["Cmd"]
    return {name: value for name, value in config.items() if value}
