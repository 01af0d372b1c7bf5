"""Secret and config methods of the Control service.

A secret's data is write-only here. Only `dispatcher/serving` sends it out, to the nodes that need it.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

from msgspec.structs import replace

from pyswarm.common.validation.secrets_configs import validate_payload
from pyswarm.manager.api.access.checks import authorize, check_may_compare, check_request, permitted
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.caller import caller_name, caller_rights, in_callers_thread, visible_part
from pyswarm.manager.api.feature import Feature
from pyswarm.manager.api.selection import find_configs, find_secrets, one_config, one_secret
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.operations.payload_removal import remove_payload
from pyswarm.manager.core.operations.secret_rotation import Rotation, prune_payloads, rotate_payload, versions_of
from pyswarm.manager.core.operations.secrets import create_payload, relabel_payload
from pyswarm.manager.core.references.payloads import newest_config, newest_secret
from pyswarm.manager.core.releases.hand_changes import with_hand_changes
from pyswarm.manager.store.changes import Delete, Plan
from pyswarm.manager.store.gather import Decide, IndependentCreation
from pyswarm.manager.store.kinds import name_key
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.objects import STACK_LABEL, VERSION_OF_LABEL, Config, Secret
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

T = TypeVar("T")
P = TypeVar("P", Secret, Config)


def secret_spec(message: types_pb2.SecretSpec, data: bytes) -> SecretSpec:
    """Return a valid spec. Raises InvalidArgument."""
    spec = replace(from_message(message, SecretSpec), data=data)
    validate_payload(spec)
    return spec


def config_spec(message: types_pb2.ConfigSpec) -> ConfigSpec:
    """Return a valid spec. Raises InvalidArgument."""
    spec = from_message(message, ConfigSpec)
    validate_payload(spec)
    return spec


async def off_loop_for_templates(template_drivers: Iterable[str], validate: Callable[[], T]) -> T:
    """Run `validate`, in a thread if it renders templates: each may take half a second, which would stall Raft."""
    return await in_callers_thread(validate) if any(template_drivers) else validate()


def create_decision(spec: SecretSpec | ConfigSpec, new_id: Callable[[], str], rights: Rights) -> Decide:
    """Return the function that plans the creation. Unary and streamed writes share it, like those below."""

    def decide(snapshot: Snapshot) -> Plan:
        check_request(rights, snapshot, (spec,))
        return create_payload(snapshot, spec, new_id=new_id)

    # A version also takes its base name, and the check of a scope reads other objects.
    is_independent = rights.scope is None and VERSION_OF_LABEL not in spec.labels
    return IndependentCreation(name_key(spec.name), decide) if is_independent else decide


def secret_update_decision(request: pb.UpdateSecretRequest, rights: Rights) -> Decide:
    labels = dict(request.labels)

    def decide(snapshot: Snapshot) -> Plan:
        secret = one_secret(snapshot, request.id, rights.can_see)
        if request.same_data:  # `docker stack deploy` sends each existing secret of its stack
            check_may_compare(rights, snapshot, (secret,), stack=labels.get(STACK_LABEL, ""))
        return relabel_payload(secret, request.version, labels, same_data=request.same_data)

    return decide


def config_update_decision(request: pb.UpdateConfigRequest, rights: Rights) -> Decide:
    labels = dict(request.labels)
    return lambda snapshot: relabel_payload(one_config(snapshot, request.id, rights.can_see), request.version, labels)


def secret_remove_decision(request: pb.RemoveSecretRequest, rights: Rights) -> Decide:
    return lambda snapshot: remove_payload(snapshot, one_secret(snapshot, request.id, rights.can_see))


def config_remove_decision(request: pb.RemoveConfigRequest, rights: Rights) -> Decide:
    return lambda snapshot: remove_payload(snapshot, one_config(snapshot, request.id, rights.can_see))


class PayloadMethods(StoreServicer):
    """Mixed into the Control servicer."""

    _features: Sequence[Feature]

    async def CreateSecret(self, request: pb.CreateSecretRequest, context: Any) -> types_pb2.Secret:
        spec = await off_loop_for_templates(
            [request.spec.template_driver], lambda: secret_spec(request.spec, request.data)
        )
        return to_message(await self._create(spec), types_pb2.Secret)

    async def UpdateSecret(self, request: pb.UpdateSecretRequest, context: Any) -> types_pb2.Secret:
        rights = caller_rights()
        async with self._serialized_if(labels=request.labels):
            version, plan = await self._writer.update(secret_update_decision(request, rights))
        # If nothing changed, return the secret as currently stored.
        written = plan.written(Secret, version) or one_secret(self._store.view, request.id, rights.can_see)
        return to_message(written, types_pb2.Secret)

    async def RemoveSecret(self, request: pb.RemoveSecretRequest, context: Any) -> pb.RemoveSecretResponse:
        await self._write_serialized(secret_remove_decision(request, caller_rights()))
        return pb.RemoveSecretResponse()

    async def ListSecrets(self, request: pb.ListSecretsRequest, context: Any) -> pb.ListSecretsResponse:
        snapshot = await visible_part(await self._read(), caller_rights())
        matching = _with_name_prefix(find_secrets(snapshot, request.ids), request.name_prefixes)
        secrets = [to_message(secret, types_pb2.Secret) for secret in matching]
        return pb.ListSecretsResponse(secrets=secrets, version=snapshot.version)

    async def CreateConfig(self, request: pb.CreateConfigRequest, context: Any) -> types_pb2.Config:
        spec = await off_loop_for_templates([request.spec.template_driver], lambda: config_spec(request.spec))
        return to_message(await self._create(spec), types_pb2.Config)

    async def UpdateConfig(self, request: pb.UpdateConfigRequest, context: Any) -> types_pb2.Config:
        rights = caller_rights()
        async with self._serialized_if(labels=request.labels):
            version, plan = await self._writer.update(config_update_decision(request, rights))
        # If nothing changed, return the config as currently stored.
        written = plan.written(Config, version) or one_config(self._store.view, request.id, rights.can_see)
        return to_message(written, types_pb2.Config)

    async def RemoveConfig(self, request: pb.RemoveConfigRequest, context: Any) -> pb.RemoveConfigResponse:
        await self._write_serialized(config_remove_decision(request, caller_rights()))
        return pb.RemoveConfigResponse()

    async def ListConfigs(self, request: pb.ListConfigsRequest, context: Any) -> pb.ListConfigsResponse:
        await self._consensus.read_barrier()
        rights = caller_rights()
        snapshot = await visible_part(self._store.view, rights)
        matching = _with_name_prefix(find_configs(snapshot, request.ids), request.name_prefixes)
        configs = [to_message(rights.redact(config), types_pb2.Config) for config in matching]
        return pb.ListConfigsResponse(configs=configs, version=snapshot.version)

    async def RotatePayload(self, request: pb.RotatePayloadRequest, context: Any) -> pb.RotatePayloadResponse:
        rotation: Rotation | None = None
        rights = caller_rights()

        def rotate(snapshot: Snapshot) -> Plan:
            nonlocal rotation
            payload = _one_payload(snapshot, request.kind, request.name, rights)
            validate_payload(replace(payload.spec, data=request.data))
            if not rights.is_admin:
                _authorize_rotation(rights, snapshot, payload, request.data, self._entropy.new_id, self._features)
            plan, rotation = rotate_payload(
                snapshot, payload, request.data, new_id=self._entropy.new_id, hooks=self._features
            )
            return with_hand_changes(snapshot, plan, user=caller_name(), now=self._clock.now())

        if rights.is_admin and request.kind == "secret":
            await self._check_rotation(request.name, request.data, rights)
        plan = await self._write_serialized(rotate)
        assert rotation is not None
        created = rotation.payload
        return pb.RotatePayloadResponse(
            id=created.id,
            name=created.spec.name,
            service_ids=rotation.service_ids,
            removed=rotation.removed,
            is_new=bool(plan.changes),
        )

    async def PrunePayloads(self, request: pb.PrunePayloadsRequest, context: Any) -> pb.PrunePayloadsResponse:
        _check_kind(request.kind)
        names: Sequence[str] = ()
        rights = caller_rights()

        def prune(snapshot: Snapshot) -> Plan:
            nonlocal names
            plan, names = prune_payloads(snapshot, request.kind, everything=request.everything)
            if not rights.is_admin:
                plan = replace(plan, changes=tuple(permitted(rights, snapshot, plan.changes)))
                names = _deleted_names(snapshot, plan)
            return plan

        await self._write_serialized(prune)
        return pb.PrunePayloadsResponse(names=names)

    async def _check_rotation(self, name: str, data: bytes, rights: Rights) -> None:
        snapshot = self._store.view
        try:
            secret = _one_payload(snapshot, "secret", name, rights)
        except NotFound:
            return  # the rotation reports that, after a read barrier
        assert isinstance(secret, Secret)
        for feature in self._features:
            if feature.check_rotation:
                await feature.check_rotation(snapshot, secret, data)

    async def _write_serialized(self, decide: Decide) -> Plan:
        """Commit a plan that depends on which services use a secret or config."""
        async with self._writer.serialized():
            with caller_rights().masking_errors():
                _, plan = await self._writer.update(decide)
        return plan

    async def _create(self, spec: SecretSpec | ConfigSpec) -> Secret | Config:
        async with self._serialized_if(labels=spec.labels):
            version, plan = await self._writer.update(create_decision(spec, self._entropy.new_id, caller_rights()))
        created = plan.written(Secret, version) or plan.written(Config, version)
        assert created is not None
        return created


def _authorize_rotation(
    rights: Rights,
    snapshot: Snapshot,
    payload: Secret | Config,
    data: bytes,
    new_id: Callable[[], str],
    hooks: Sequence[Hooks],
) -> None:
    """Refuse unchanged content in the same way as new content, so that the answer does not confirm a guess."""
    newest = versions_of(snapshot, payload)[-1]
    is_unchanged = newest.spec.data == data
    if is_unchanged and isinstance(newest, Config) and rights.can_see(newest):
        return  # an operator can read it
    # The whole plan would repeat this refusal for each version and service that it writes.
    check_may_compare(rights, snapshot, (newest,), stack="")
    if is_unchanged:
        plan, _ = rotate_payload(snapshot, payload, data, new_id=new_id, hooks=hooks, force=True)
        authorize(rights, snapshot, plan.changes)


def _check_kind(kind: str) -> None:
    if kind not in ("secret", "config"):
        raise InvalidArgument(f"{kind!r} has no versions", remedy="Name a secret or a config.")


def _deleted_names(snapshot: Snapshot, plan: Plan) -> list[str]:
    deleted = (snapshot.get(change.kind, change.id) for change in plan.changes if isinstance(change, Delete))
    return sorted(obj.spec.name for obj in deleted if isinstance(obj, Secret | Config))


def _one_payload(snapshot: Snapshot, kind: str, name: str, rights: Rights) -> Secret | Config:
    """Return the secret or config with this id, id prefix or name, even if only later versions of it remain."""
    _check_kind(kind)
    newest = newest_secret(snapshot, name) if kind == "secret" else newest_config(snapshot, name)
    if newest is not None and rights.can_see(newest):
        return newest
    return (
        one_secret(snapshot, name, rights.can_see) if kind == "secret" else one_config(snapshot, name, rights.can_see)
    )


def _with_name_prefix(payloads: Sequence[P], prefixes: Sequence[str]) -> list[P]:
    """`docker stack deploy` lists the secrets and configs of each service by their names."""
    wanted = tuple(prefixes) or ("",)
    return [payload for payload in payloads if payload.spec.name.startswith(wanted)]
