"""Mask the parts of a service's spec that can hold a password, for viewers, plans and the dashboard (pure).

Clients substitute `${NAME}` before they send a spec, and Docker's client does not mark the result. So nothing is
searched for: free text is masked unless it has a form that is known to be harmless, such as the name of an option.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.log_settings import SECRET_OPTIONS
from pyswarm.common.specs.storage.image_mounts import SEED_DIGEST_LABEL
from pyswarm.common.specs.storage.volume_options import CLUSTER, LOCAL
from pyswarm.proto.errors import Problem, without_credentials
from pyswarm.proto.model.spec import (
    ContainerSpec,
    HealthConfig,
    Hook,
    Mount,
    ServiceSpec,
    TaskSpec,
    VolumeSpec,
    containers_of,
    map_containers,
)

HIDDEN: Final = "(hidden)"

_PROGRAM: Final = re.compile(r"[\w./-]+")
_OPTION: Final = re.compile(r"-[a-zA-Z]$|--[a-z][a-z\d._-]*(?:=|$)|(?:&&|\|\||[|;])$")
"""Also matches a shell's operators. After a single dash, more than a letter may be a value, as in `mysql -pSECRET`."""

_OWN_LABELS: Final = ("com.docker.", "com.pyswarm.", "io.pyswarm.", "pyswarm.")
_DISCOVERY_LABELS: Final = ("traefik.", "prometheus", "org.opencontainers.", "app.kubernetes.io/")
"""Programs read these with a viewer's key."""
_CREDENTIAL_KEY: Final = re.compile(
    r"(?:password|secret|token|key|authorization|credentials?|users)$|\.custom\w+headers\.|\.plugin\.", re.IGNORECASE
)
_SWITCHES: Final = ("", "true", "false")

_PUBLIC_VOLUME_OPTIONS: Final = ("type", "device")
"""The local driver's third option, `o`, holds the password of a CIFS share."""


def masked_spec(spec: ServiceSpec) -> ServiceSpec:
    return replace(spec, labels=masked_labels(spec.labels), task_template=masked_template(spec.task_template))


def masked_template(task: TaskSpec) -> TaskSpec:
    log_options = {
        name: HIDDEN if name in SECRET_OPTIONS or _has_url_credentials(text) else text
        for name, text in task.log_driver.options.items()
    }
    log_driver = replace(task.log_driver, options=log_options)
    return replace(map_containers(task, _masked_container), log_driver=log_driver)


def masked_labels(labels: Mapping[str, str]) -> Mapping[str, str]:
    return {key: text if _is_public_label(key, text) else HIDDEN for key, text in labels.items()}


def masked_text_problems(spec: ServiceSpec) -> Iterator[Problem]:
    """Refuse a spec that was read with masked values and is written back: the mask would become the password."""
    for field, texts in _maskable_texts(spec):
        if any(map(_is_masked, texts)):
            yield Problem(
                f"{field} contains {HIDDEN}, so the spec was copied from output that masks its values",
                "Deploy from your files, or read the service with `service inspect` as an operator.",
            )


def _masked_container(container: ContainerSpec) -> ContainerSpec:
    values = {entry.partition("=")[2] for entry in container.env} - {""}
    return replace(
        container,
        command=_masked_command(container.command),
        # The first one is no program if the image has an entrypoint.
        args=tuple(map(_masked_argument, container.args)),
        env=_masked_variables(container.env),
        labels=masked_labels(container.labels),
        mounts=tuple(_masked_mount(mount, values) for mount in container.mounts),
        healthcheck=_masked_probe(container.healthcheck),
        readiness=_masked_probe(container.readiness),
        pre_stop=_masked_command(container.pre_stop),
        post_start=tuple(map(_masked_hook, container.post_start)),
    )


def _masked_hook(hook: Hook) -> Hook:
    return replace(hook, command=_masked_command(hook.command), env=_masked_variables(hook.env))


def _masked_probe(probe: HealthConfig) -> HealthConfig:
    kind, words = probe.test[:1], probe.test[1:]
    if kind in (("CMD",), ("CMD-SHELL",)):
        words = _masked_command(words)
    else:
        words = tuple(f"{word.partition('?')[0]}?{HIDDEN}" if "?" in word else word for word in words)

    headers = tuple(f"{header.partition(':')[0]}: {HIDDEN}" for header in probe.headers)
    return replace(probe, test=(*kind, *words), headers=headers)


def _masked_command(words: Sequence[str]) -> tuple[str, ...]:
    """Keep the program, which may be the start of a shell's line."""
    masked = list(map(_masked_argument, words))
    if words:
        program, space, rest = words[0].partition(" ")
        if _PROGRAM.fullmatch(program):
            masked[0] = program + space + _masked_argument(rest)
    return tuple(masked)


def _masked_argument(argument: str) -> str:
    """Keep the names of options. Adjacent values become one mask, so that a passphrase's words cannot be counted."""
    shown: list[str] = []
    for word in argument.split():
        if option := _OPTION.match(word):
            shown.append(option[0] + HIDDEN if option[0].endswith("=") else word)
        elif not (shown and shown[-1].endswith(HIDDEN)):
            shown.append(HIDDEN)
    return " ".join(shown)


def _masked_variables(env: Sequence[str]) -> tuple[str, ...]:
    return tuple(f"{entry.partition('=')[0]}={HIDDEN}" if "=" in entry else entry for entry in env)


def _masked_mount(mount: Mount, variable_values: set[str]) -> Mount:
    """A manifest's `subPathExpr` puts variables into the subpath."""
    if mount.subpath and any(value in mount.subpath for value in variable_values):
        mount = replace(mount, subpath=HIDDEN)
    return mount if mount.volume is None else replace(mount, volume=_masked_volume(mount.volume))


def _masked_volume(volume: VolumeSpec) -> VolumeSpec:
    options = volume.options
    if volume.driver != CLUSTER:
        public = _PUBLIC_VOLUME_OPTIONS if volume.driver in ("", LOCAL) else ()
        options = {name: text if name in public else HIDDEN for name, text in options.items()}
    return replace(volume, options=options, labels=masked_labels(volume.labels))


def _is_public_label(key: str, text: str) -> bool:
    if text in _SWITCHES:
        return True
    if key.startswith(_OWN_LABELS):
        return key != SEED_DIGEST_LABEL  # it would confirm a guess of the shipped files
    return key.startswith(_DISCOVERY_LABELS) and not _CREDENTIAL_KEY.search(key) and not _has_url_credentials(text)


def _has_url_credentials(text: str) -> bool:
    return without_credentials(text) != text


def _maskable_texts(spec: ServiceSpec) -> Iterator[tuple[str, Iterable[str]]]:
    yield "a label", spec.labels.values()
    yield "a log option", spec.task_template.log_driver.options.values()
    for container in containers_of(spec.task_template):
        yield "the command", (*container.command, *container.args)
        yield "the environment", container.env
        yield "a label", container.labels.values()
        yield "a hook", container.pre_stop
        for hook in container.post_start:
            yield "a hook", (*hook.command, *hook.env)
        for probe in (container.healthcheck, container.readiness):
            yield "a health check", (*probe.test, *probe.headers)
        for mount in container.mounts:
            volume = mount.volume or VolumeSpec()
            yield "a mount", (mount.subpath, *volume.options.values(), *volume.labels.values())


def _is_masked(text: str) -> bool:
    return HIDDEN in text and any(
        word == HIDDEN or word.endswith((f"={HIDDEN}", f"?{HIDDEN}")) for word in text.split()
    )
