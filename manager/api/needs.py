"""The Needs service: check whether nodes have the host paths that services need.

Runs on the leader and persists nothing. `manager/api/explain/host_paths.py` builds the queries and interprets the
answers, and path_queries.py sends them.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from pyswarm.common.specs.privileges import task_privileges
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.manager.api.caller import caller_rights, in_callers_thread, visible_part
from pyswarm.manager.api.explain.host_folders import found_folders, paths_to_survey
from pyswarm.manager.api.explain.host_paths import docker_root_warnings, path_checks, warnings_of
from pyswarm.manager.api.explain.privileges import NodePolicies
from pyswarm.manager.api.explain.unsupported import unsupported_warnings
from pyswarm.manager.api.explain.volume_warnings import volume_warnings
from pyswarm.manager.api.feature import Feature
from pyswarm.manager.api.path_queries import PathQueries
from pyswarm.manager.core.operations.defaults import exemption_warnings
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.spec import ServiceSpec, map_mounts
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import needs_pb2 as pb
from pyswarm.proto.v1 import needs_pb2_grpc, types_pb2


class NeedsServicer(needs_pb2_grpc.NeedsServicer):
    def __init__(self, store: Store, queries: PathQueries, features: Sequence[Feature]) -> None:
        self._store = store
        self._features = features
        self._queries = queries

    async def ListUnmetNeeds(self, request: pb.ListUnmetNeedsRequest, context: Any) -> pb.ListUnmetNeedsResponse:
        specs, rights = await in_callers_thread(_validated_specs, request.services), caller_rights()
        snapshot = await visible_part(self._store.view, rights)
        volume_texts = await in_callers_thread(volume_warnings, snapshot, specs)
        # These warnings are also returned with `only_volumes`, which Docker's API always sets.
        unsupported = await in_callers_thread(unsupported_warnings, snapshot, specs)
        unsupported += await in_callers_thread(exemption_warnings, self._store.view, specs)
        for feature in self._features:
            if feature.spec_warnings:
                unsupported += await in_callers_thread(feature.spec_warnings, snapshot, specs)
        if request.only_volumes:
            return pb.ListUnmetNeedsResponse(warnings=[*unsupported, *volume_texts])
        # This may scan thousands of nodes per service, which is too slow for the event loop.
        # Only an admin may use host paths, and so learn which exist.
        checks = await in_callers_thread(path_checks, specs if rights.is_admin else (), snapshot.nodes())
        answers = await self._queries.query(checks)
        path_texts = [text for check in checks for text in warnings_of(check, answers)]
        path_texts += docker_root_warnings(specs)
        not_allowed = await in_callers_thread(_node_policy_warnings, specs, snapshot)
        return pb.ListUnmetNeedsResponse(warnings=[*unsupported, *not_allowed, *path_texts, *volume_texts])

    async def ListPassedOver(self, request: pb.ListPassedOverRequest, context: Any) -> pb.ListPassedOverResponse:
        snapshot = await visible_part(self._store.view, caller_rights())
        specs = await in_callers_thread(_validated_specs, request.services)
        services = await in_callers_thread(_node_policy_exclusions, specs, snapshot)
        return pb.ListPassedOverResponse(services=services)

    async def ListHostFolders(self, request: pb.ListHostFoldersRequest, context: Any) -> pb.ListHostFoldersResponse:
        # The plan that follows validates the specs, and its errors name the lines of the Compose file.
        specs, snapshot = [from_message(message, ServiceSpec) for message in request.services], self._store.view
        answers = await self._queries.survey(await in_callers_thread(paths_to_survey, snapshot, specs))
        return pb.ListHostFoldersResponse(folders=await in_callers_thread(found_folders, snapshot, specs, answers))


def _validated_specs(messages: Sequence[types_pb2.ServiceSpec]) -> list[ServiceSpec]:
    specs = [from_message(message, ServiceSpec) for message in messages]
    for spec in specs:
        # `up` asks before it builds, so the images that it merges into volumes have no digest yet.
        validate_service_spec(map_mounts(spec, lambda mount: replace(mount, merge_image="", merge_path="")))
    return specs


def _node_policy_warnings(specs: Sequence[ServiceSpec], snapshot: Snapshot) -> list[str]:
    privileged = [spec for spec in specs if task_privileges(spec.task_template)]
    policies = NodePolicies(snapshot.nodes() if privileged else ())
    return [text for spec in privileged for text in policies.warnings_of(spec)]


def _node_policy_exclusions(specs: Sequence[ServiceSpec], snapshot: Snapshot) -> list[pb.PassedOver]:
    policies, results = NodePolicies(snapshot.nodes()), []
    for spec in specs:
        deployed = snapshot.service_by_name(spec.name)
        tasks = () if deployed is None else snapshot.tasks_of_service(deployed.id)
        current_nodes = {task.node_id for task in tasks if task.desired_state <= TaskState.RUNNING}
        deployed_container = None if deployed is None else deployed.spec.task_template.container_spec
        keys_to_skip = policies.keys_to_skip(spec, deployed_container, current_nodes)
        if keys_to_skip.keys:
            results.append(pb.PassedOver(service=spec.name, keys=keys_to_skip.keys, warning=keys_to_skip.warning))
    return results
