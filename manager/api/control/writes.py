"""The Control methods that create, update and remove a service, and `Write`: many writes on one stream.

A request's writes are decided in order (store/gather.py) and committed in as few Raft entries as possible, which makes
a streamed write much cheaper than a call. Requests that arrive during a commit are then treated as one (read_ahead.py).
A write that is rejected or conflicts is decided again on its own, exactly as in its unary method.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing
from typing import Any, cast

from pyswarm.common.clock import Clock
from pyswarm.common.rpc.identity import check_caller
from pyswarm.common.validation.route_inheritance import check_keeps_inheritance
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.manager.api.access.checks import check_request
from pyswarm.manager.api.access.quotas import has_quotas
from pyswarm.manager.api.access.rights import Rights, storable_as_sent
from pyswarm.manager.api.audit.auditor import note_request
from pyswarm.manager.api.caller import authorize_caller, caller_name, caller_rights
from pyswarm.manager.api.control import secrets_and_configs as payloads
from pyswarm.manager.api.control.folder_search import Survey, search_folders, with_found_folders
from pyswarm.manager.api.control.read_ahead import read_ahead
from pyswarm.manager.api.control.registry_logins import logins_in
from pyswarm.manager.api.feature import Feature
from pyswarm.manager.api.selection import one_service
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.operations import services
from pyswarm.manager.core.operations.registry_logins import with_service_logins
from pyswarm.manager.core.operations.renewals import spec_of_update
from pyswarm.manager.core.operations.service_versions import has_only_progressed
from pyswarm.manager.core.references.proxy_network import as_requested
from pyswarm.manager.core.releases.hand_changes import with_hand_changes
from pyswarm.manager.store.batch import EntryTooLarge
from pyswarm.manager.store.changes import Delete, Expect, NewId, Plan
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.formats import NotUpgradedYet
from pyswarm.manager.store.gather import Decide, gather
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.codec.messages import check_understood, from_message, to_message
from pyswarm.proto.errors import InvalidArgument, NotLeader, PermissionDenied, SwarmError, Unavailable
from pyswarm.proto.model.objects import STACK_LABEL, AsSent, Service
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

History = Callable[[], Sequence[Commit]]


class WriteMethods(StoreServicer):
    """Mixed into the Control servicer."""

    _features: Sequence[Feature]
    _survey: Survey | None

    async def CreateService(self, request: pb.CreateServiceRequest, context: Any) -> types_pb2.Service:
        rights = caller_rights()
        create = service_create_decision(request, self._entropy.new_id, self._clock, rights, self._features)
        create = await self._with_folder_search(create, request.spec)
        writes_history = self._store.view.stack(request.spec.labels.get(STACK_LABEL, "")) is not None
        depends_on_others = writes_history or spec_depends_on_others(request.spec)
        async with self._serialized_if(depends_on_others=depends_on_others, labels=request.spec.labels):
            with rights.masking_errors():
                version, plan = await self._writer.update(create)
        created = plan.written(Service, version)
        assert created is not None
        return to_message(rights.redact(created), types_pb2.Service)

    async def UpdateService(self, request: pb.UpdateServiceRequest, context: Any) -> types_pb2.Service:
        rights = caller_rights()
        update = service_update_decision(request, self._clock, rights, self._features, self._store.history)
        update = await self._with_folder_search(update, request.spec)
        if request.rollback:
            await self._prepare_rollback(request.id, update)
        stack = self._store.view.stack(request.spec.labels.get(STACK_LABEL, ""))
        depends_on_others = (stack is not None and stack.is_releasing) or update_depends_on_others(request)
        async with self._serialized_if(depends_on_others=depends_on_others, labels=request.spec.labels):
            with rights.masking_errors():
                version, plan = await self._writer.update(update)
        # If nothing changed, return the service as currently stored.
        written = plan.written(Service, version) or one_service(self._store.view, request.id, rights.can_see)
        return to_message(rights.redact(written), types_pb2.Service)

    async def _prepare_rollback(self, name: str, decide: Decide) -> None:
        snapshot, rights = await self._read(), caller_rights()
        try:
            authorize_caller(snapshot, decide(snapshot).changes)
        except SwarmError:
            return  # the write is refused in the same way, and records that
        for feature in self._features:
            if feature.before_rollback is not None:
                await feature.before_rollback(snapshot, one_service(snapshot, name, rights.can_see))

    async def RemoveService(self, request: pb.RemoveServiceRequest, context: Any) -> pb.RemoveServiceResponse:
        rights = caller_rights()
        async with self._serialized_if(depends_on_others=self._belongs_to_released_stack(request.id, rights)):
            await self._writer.update(service_remove_decision(request, self._clock, rights))
        return pb.RemoveServiceResponse()

    async def Write(
        self, requests: AsyncIterator[pb.WriteRequest], context: Any
    ) -> AsyncGenerator[pb.WriteResponse, None]:
        """Respond to each request in order. If this manager cannot commit one, the stream ends with the error."""
        async with aclosing(read_ahead(requests)) as batches:
            async for batch in batches:
                check_caller()
                results: list[pb.WriteResult] = []
                failure: SwarmError | None = None
                try:
                    await self._write_each([write for request in batch for write in request.writes], results)
                except SwarmError as error:
                    failure = error  # a client would otherwise repeat requests that were committed
                for response in _complete_responses(batch, results):
                    yield response
                if failure is not None:
                    raise failure

    def _belongs_to_released_stack(self, name: str, rights: Rights) -> bool:
        """Writes that add to one stack's history would conflict, so they take turns."""
        snapshot = self._store.view
        try:
            return snapshot.stack(one_service(snapshot, name, rights.can_see).stack) is not None
        except SwarmError:
            return False  # the write reports it

    async def _with_folder_search(self, decide: Decide, spec: types_pb2.ServiceSpec) -> Decide:
        answers = await search_folders(self._survey, self._store.view, [spec])
        return lambda snapshot: with_found_folders(snapshot, decide(snapshot), answers)

    async def _write_each(self, writes: Sequence[pb.ClusterWrite], results: list[pb.WriteResult]) -> None:
        """Append each write's result to `results`, so that the caller has the earlier ones if this raises."""
        async with self._serialized_if(
            depends_on_others=has_quotas(self._store.view) or any(map(_depends_on_others, writes))
        ):
            drivers = (w.create_secret.spec.template_driver or w.create_config.spec.template_driver for w in writes)
            rights = caller_rights()
            decisions = await payloads.off_loop_for_templates(
                drivers,
                lambda: [
                    _decision(write, self._entropy.new_id, self._clock, rights, self._features, self._store.history)
                    for write in writes
                ],
            )
            while len(results) < len(decisions):
                rest = slice(len(results), None)
                written = await self._write_batched(writes[rest], decisions[rest])
                results += written or [await self._write_alone(writes[rest.start], decisions[rest.start])]

    async def _write_batched(
        self, writes: Sequence[pb.ClusterWrite], decisions: Sequence[Decide]
    ) -> list[pb.WriteResult]:
        """Commit a prefix of `decisions` as one entry. Return its results, or [] if the first must be written alone."""
        if len(decisions) < 2:
            return []
        gathered = gather(self._store.view, decisions)
        if len(gathered.plans) < 2:
            return []
        try:
            version = await self._writer.write_plans(gathered.plans)
        except (Conflict, EntryTooLarge, NotUpgradedYet):
            return []
        except PermissionDenied:
            # Each write needs its own result. Gathering the rest again after each one would take quadratic time.
            return [await self._write_alone(writes[i], decisions[i]) for i in range(len(gathered.plans))]
        return [pb.WriteResult(id=_written_id(plan), version=version) for plan in gathered.plans]

    async def _write_alone(self, write: pb.ClusterWrite, decide: Decide) -> pb.WriteResult:
        note_request(write)
        try:
            with caller_rights().masking_errors():
                version, plan = await self._writer.update(decide)
        except (NotLeader, Unavailable):
            # All following writes would fail in the same way.
            raise
        except SwarmError as error:
            return pb.WriteResult(error=pb.WriteError(code=error.code, message=error.message, remedy=error.remedy))
        return pb.WriteResult(id=_written_id(plan), version=version)


def _complete_responses(
    requests: Sequence[pb.WriteRequest], results: Sequence[pb.WriteResult]
) -> Iterator[pb.WriteResponse]:
    """Divide the results among the requests, and stop at the first request that lacks one."""
    end = 0
    for request in requests:
        start, end = end, end + len(request.writes)
        if end > len(results):
            return
        yield pb.WriteResponse(results=results[start:end])


def _depends_on_others(write: pb.ClusterWrite) -> bool:
    """Whether a write depends on other objects and must be serialized (`Writer.serialized`)."""
    operation = write.WhichOneof("what")
    if operation == "update_service":
        return update_depends_on_others(write.update_service)
    if operation == "create_service":
        return spec_depends_on_others(write.create_service.spec)
    return operation in ("remove_secret", "remove_config")


def update_depends_on_others(request: pb.UpdateServiceRequest) -> bool:
    return request.rollback or spec_depends_on_others(request.spec)


def spec_depends_on_others(spec: types_pb2.ServiceSpec) -> bool:
    # The message has the same fields as the model type, so it need not be decoded twice.
    return services.uses_shared_resources(cast("ServiceSpec", spec))


def _decision(
    write: pb.ClusterWrite, new_id: NewId, clock: Clock, rights: Rights, hooks: Sequence[Hooks], history: History
) -> Decide:
    """Return the write's decision function. For an invalid write, that function raises the validation error."""
    try:
        check_understood(write)
        if write.HasField("create_service"):
            return service_create_decision(write.create_service, new_id, clock, rights, hooks)
        if write.HasField("update_service"):
            return service_update_decision(write.update_service, clock, rights, hooks, history)
        if write.HasField("remove_service"):
            return service_remove_decision(write.remove_service, clock, rights)
        return _DECISIONS[write.WhichOneof("what") or ""](write, new_id, rights)
    except SwarmError as error:
        return _failing_decision(error)


def _failing_decision(error: SwarmError) -> Decide:
    def refuse(_: object) -> Plan:
        raise error

    return refuse


def service_create_decision(
    request: pb.CreateServiceRequest, new_id: NewId, clock: Clock, rights: Rights, hooks: Sequence[Hooks]
) -> Decide:
    """Return the decision function for a unary or streamed service creation. Raises InvalidArgument."""
    spec = as_requested(from_message(request.spec, ServiceSpec))
    validate_service_spec(spec)
    as_sent, logins = _request_as_sent(request, rights), logins_in(request.logins)

    def decide(snapshot: Snapshot) -> Plan:
        check_request(rights, snapshot, (spec,))
        plan = services.create_service(snapshot, spec, new_id=new_id, hooks=hooks, as_sent=as_sent)
        plan = with_hand_changes(snapshot, plan, user=caller_name(), now=clock.now())
        return with_service_logins(snapshot, plan, (), logins, now=clock.now()) if logins else plan

    return decide


def service_update_decision(
    request: pb.UpdateServiceRequest, clock: Clock, rights: Rights, hooks: Sequence[Hooks], history: History
) -> Decide:
    """Return the decision function for a unary or streamed service update. Raises InvalidArgument."""
    spec = as_requested(from_message(request.spec, ServiceSpec))
    sets_flag = request.HasField("is_stopped") or request.HasField("is_repeated")
    if not (request.rollback or request.hold or request.pulled_images or sets_flag):
        validate_service_spec(spec)
    as_sent, logins = _request_as_sent(request, rights), logins_in(request.logins)

    def decide(snapshot: Snapshot) -> Plan:
        service = one_service(snapshot, request.id, rights.can_see)
        version = request.version
        if 0 < version < service.version:
            events = (event for commit in history() if commit.version > request.version for event in commit.events)
            version = service.version if has_only_progressed(service, version, events) else version

        if request.HasField("is_stopped"):
            plan = services.stop_or_start_service(snapshot, service.id, is_stopped=request.is_stopped)
        elif request.HasField("is_repeated"):
            plan = services.record_repeated_update(snapshot, service.id, version, is_repeated=request.is_repeated)
        elif request.pulled_images:
            plan = services.record_pulled_images(snapshot, service.id, request.pulled_images)
        elif request.hold:
            resume = request.hold == pb.UPDATE_RESUME
            plan = services.pause_or_resume_update(snapshot, service.id, version, resume=resume, now=clock.now())
        else:
            check_request(rights, snapshot, () if request.rollback else (spec,))
            if not request.rollback:
                check_keeps_inheritance(service.spec, spec)
            plan = services.update_service(
                snapshot,
                service.id,
                version,
                spec_of_update(service, spec, is_restart=request.restart),
                hooks=hooks,
                rollback=request.rollback,
                as_sent=as_sent,
                has_login=bool(logins),
            )
            plan = with_hand_changes(snapshot, plan, user=caller_name(), now=clock.now())
        return with_service_logins(snapshot, plan, (service.spec.name,), logins, now=clock.now())

    return decide


def _request_as_sent(request: pb.CreateServiceRequest | pb.UpdateServiceRequest, rights: Rights) -> AsSent | None:
    return storable_as_sent(rights, from_message(request.as_sent, AsSent)) if request.HasField("as_sent") else None


def service_remove_decision(request: pb.RemoveServiceRequest, clock: Clock, rights: Rights) -> Decide:
    def decide(snapshot: Snapshot) -> Plan:
        plan = services.remove_service(snapshot, one_service(snapshot, request.id, rights.can_see).id)
        return with_hand_changes(snapshot, plan, user=caller_name(), now=clock.now())

    return decide


def _unknown_write(_write: pb.ClusterWrite, _new_id: NewId, _rights: Rights) -> Decide:
    raise InvalidArgument(
        "a write has no operation that this manager supports", remedy="Use a client of the same version."
    )


_DECISIONS: dict[str, Callable[[pb.ClusterWrite, NewId, Rights], Decide]] = {
    "create_secret": lambda write, new_id, rights: payloads.create_decision(
        payloads.secret_spec(write.create_secret.spec, write.create_secret.data), new_id, rights
    ),
    "update_secret": lambda write, _, rights: payloads.secret_update_decision(write.update_secret, rights),
    "remove_secret": lambda write, _, rights: payloads.secret_remove_decision(write.remove_secret, rights),
    "create_config": lambda write, new_id, rights: payloads.create_decision(
        payloads.config_spec(write.create_config.spec), new_id, rights
    ),
    "update_config": lambda write, _, rights: payloads.config_update_decision(write.update_config, rights),
    "remove_config": lambda write, _, rights: payloads.config_remove_decision(write.remove_config, rights),
    "": _unknown_write,
}


def _written_id(plan: Plan) -> str:
    """Return the id of the plan's subject: by convention, its first change that is not an `Expect`."""
    for change in plan.changes:
        if not isinstance(change, Expect):
            return change.id if isinstance(change, Delete) else change.object.id
    return ""
