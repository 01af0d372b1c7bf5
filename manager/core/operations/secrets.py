"""Plan API writes of secrets and configs (pure).

The data of a secret or config is immutable; only its labels change. payload_removal.py removes them.
"""

from collections.abc import Sequence
from hmac import compare_digest

from msgspec.structs import replace

from pyswarm.manager.core.allocator.network_usage import networks_of
from pyswarm.manager.core.references.payloads import Payload, newest_config, newest_secret
from pyswarm.manager.store.changes import Change, Create, Expect, NewId, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, OutOfSequence
from pyswarm.proto.model.objects import Config, Secret, Service
from pyswarm.proto.model.spec import (
    ConfigSpec,
    SecretSpec,
    configs_of,
    secrets_of,
)


def kind_of_payload(spec: SecretSpec | ConfigSpec) -> str:
    return "secret" if isinstance(spec, SecretSpec) else "config"


def create_payload(snapshot: Snapshot, spec: SecretSpec | ConfigSpec, *, new_id: NewId) -> Plan:
    """Raises AlreadyExists when the name is taken."""
    if (existing := newest_payload(snapshot, spec)) is not None:
        kind = kind_of_payload(spec)
        raise AlreadyExists(
            f"a {kind} called {existing.spec.name} already exists",
            remedy=f"Choose another name, or make a new version: `pyswarm {kind} rotate {spec.name} FILE`.",
        )
    return Plan((Create(new_payload(spec, new_id())),), why=f"{kind_of_payload(spec)} {spec.name} was created")


def relabel_payload(payload: Payload, version: int, labels: dict[str, str], *, same_data: bytes = b"") -> Plan:
    """Replace the labels. `same_data` is the content that the client sent, if any; it must equal the stored content.

    Raises OutOfSequence if the object is not at `version`, and InvalidArgument if the content differs.
    """
    kind, name = kind_of_payload(payload.spec), payload.spec.name
    if version and payload.version != version:
        raise OutOfSequence(f"{kind} {name} is at version {payload.version}, not {version}")
    if same_data and not compare_digest(same_data, payload.spec.data):
        raise InvalidArgument(
            "only updates to Labels are allowed",
            remedy=f"Give the new content another name, or make a new version: `pyswarm {kind} rotate {name} FILE`.",
        )
    changes = () if same_data and labels == payload.spec.labels else (Update(with_labels(payload, labels)),)
    return Plan(changes, why=f"{kind} {name} was relabelled")


def payloads_of_stack(snapshot: Snapshot, stack: str, label: str) -> list[Payload]:
    payloads: list[Payload] = [*snapshot.secrets(), *snapshot.configs()]
    return [payload for payload in payloads if payload.spec.labels.get(label) == stack]


def with_preconditions(snapshot: Snapshot, changes: Sequence[Change]) -> tuple[Change, ...]:
    """Prepend preconditions: the secrets, configs and networks that the written services use must be unchanged."""
    expected: dict[str, Expect] = {}
    for change in changes:
        if isinstance(change, Create | Update) and isinstance(change.object, Service):
            template = change.object.spec.task_template
            for secret in (snapshot.secret(reference.secret_id) for reference in secrets_of(template)):
                if secret is not None:
                    expected[secret.id] = Expect("secret", secret.id, secret.version)
            for config in (snapshot.config(reference.config_id) for reference in configs_of(template)):
                if config is not None:
                    expected[config.id] = Expect("config", config.id, config.version)
            for network in networks_of(snapshot, template):
                expected[network.id] = Expect("network", network.id, network.version)
    return (*(expected[id] for id in sorted(expected)), *changes)


def newest_payload(snapshot: Snapshot, spec: SecretSpec | ConfigSpec) -> Payload | None:
    if isinstance(spec, SecretSpec):
        return newest_secret(snapshot, spec.name)
    return newest_config(snapshot, spec.name)


def new_payload(spec: SecretSpec | ConfigSpec, id: str) -> Payload:
    return Secret(id=id, spec=spec) if isinstance(spec, SecretSpec) else Config(id=id, spec=spec)


def with_labels(payload: Payload, labels: dict[str, str]) -> Payload:
    if isinstance(payload, Secret):
        return replace(payload, spec=replace(payload.spec, labels=labels))
    return replace(payload, spec=replace(payload.spec, labels=labels))
