"""Assign the core's gRPC services and those of the features to a manager's three listeners, which daemon.py starts."""

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from pyswarm.common.rpc.server import AddServicer
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.api.discovery import DiscoveryServicer
from pyswarm.manager.api.feature import Feature
from pyswarm.manager.api.identity.audit import AuditServicer
from pyswarm.manager.api.identity.ca import BootstrapServicer, CAServicer, LocalCAServicer
from pyswarm.manager.api.identity.root_rotation import RootRotationsServicer
from pyswarm.manager.api.identity.user_certificates import UserBootstrapServicer
from pyswarm.manager.api.identity.users import UsersServicer
from pyswarm.manager.api.images import ClusterImagesServicer
from pyswarm.manager.api.log_handover import LogHandover
from pyswarm.manager.api.logs import LogBrokerServicer, LogsServicer
from pyswarm.manager.api.needs import NeedsServicer
from pyswarm.manager.api.networks import NetworksServicer
from pyswarm.manager.api.overview.servicer import OverviewServicer
from pyswarm.manager.api.path_checks import PathChecksServicer
from pyswarm.manager.core.dispatcher.serving.servicer import DispatcherServicer
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.proto.v1.audit_pb2_grpc import add_AuditServicer_to_server
from pyswarm.proto.v1.ca_pb2_grpc import (
    add_BootstrapServicer_to_server,
    add_CAServicer_to_server,
    add_CAStatusServicer_to_server,
    add_LocalCAServicer_to_server,
)
from pyswarm.proto.v1.control_pb2_grpc import add_ControlServicer_to_server, add_DiscoveryServicer_to_server
from pyswarm.proto.v1.dispatcher_pb2_grpc import add_DispatcherServicer_to_server
from pyswarm.proto.v1.layers_pb2_grpc import add_ClusterImagesServicer_to_server
from pyswarm.proto.v1.logs_pb2_grpc import add_LogBrokerServicer_to_server, add_LogsServicer_to_server
from pyswarm.proto.v1.needs_pb2_grpc import add_NeedsServicer_to_server
from pyswarm.proto.v1.networks_pb2_grpc import add_NetworksServicer_to_server
from pyswarm.proto.v1.overview_pb2_grpc import add_OverviewServicer_to_server
from pyswarm.proto.v1.path_checks_pb2_grpc import add_PathChecksServicer_to_server
from pyswarm.proto.v1.raft_pb2_grpc import add_RaftMembershipServicer_to_server, add_RaftOperationsServicer_to_server
from pyswarm.proto.v1.root_rotation_pb2_grpc import add_RootRotationsServicer_to_server
from pyswarm.proto.v1.users_pb2_grpc import add_UserBootstrapServicer_to_server, add_UsersServicer_to_server


class Services(NamedTuple):
    """What each `ListenerKind` serves; authorization is per method."""

    mutual: list[AddServicer]
    bootstrap: list[AddServicer]
    local: list[AddServicer]


def services_by_listener(parts: ManagerParts, features: Sequence[Feature], ca: CAServicer) -> Services:
    handover = LogHandover(
        parts.broker, parts.config.paths.runtime_socket, parts.store, parts.store_access["writer"], parts.config.node_id
    )
    user_services = _user_services(parts, features, handover)
    shared = [*user_services, *(service for feature in features for service in feature.services)]
    user_bootstrap = UserBootstrapServicer(signer=parts.signer, check_time=parts.check_time, **parts.store_access)
    path_checks = PathChecksServicer(parts.store, parts.relay.check_paths, own_id=parts.config.node_id)
    return Services(
        mutual=[
            *shared,
            *(service for feature in features for service in feature.node_services),
            partial(add_CAServicer_to_server, ca),
            partial(add_DiscoveryServicer_to_server, DiscoveryServicer(parts.store, parts.engine)),
            partial(add_DispatcherServicer_to_server, DispatcherServicer(parts.dispatcher)),
            partial(add_LogBrokerServicer_to_server, LogBrokerServicer(parts.broker, handover.receive)),
            partial(add_PathChecksServicer_to_server, path_checks),
        ],
        bootstrap=[
            partial(add_BootstrapServicer_to_server, BootstrapServicer(**parts.issuer)),
            partial(add_UserBootstrapServicer_to_server, user_bootstrap),
        ],
        local=[
            *shared,
            partial(add_LocalCAServicer_to_server, LocalCAServicer(node_id=parts.config.node_id, **parts.issuer)),
        ],
    )


def _user_services(parts: ManagerParts, features: Sequence[Feature], handover: LogHandover) -> list[AddServicer]:
    store, engine, clock, access = parts.store, parts.engine, parts.clock, parts.store_access
    audit = AuditServicer(
        auditor=parts.auditor,
        recorder=parts.recorder,
        store=store,
        consensus=engine,
        clock=clock,
        open_channel=parts.open_channel,
    )
    control = ControlServicer(
        features=features,
        runtime_socket=parts.config.paths.runtime_socket,
        survey=parts.broker.questions.survey,
        collect_logs=handover.collect,
        **access,
    )
    images = ClusterImagesServicer(dispatcher=parts.dispatcher, **access)
    rotations = RootRotationsServicer(signer=parts.signer, check_time=parts.check_time, **access)
    return [
        parts.relay.add_to_server,
        partial(add_AuditServicer_to_server, audit),
        partial(add_CAStatusServicer_to_server, parts.ca_status),
        partial(add_ControlServicer_to_server, control),
        partial(add_ClusterImagesServicer_to_server, images),
        partial(add_LogsServicer_to_server, LogsServicer(parts.broker, engine)),
        partial(add_NeedsServicer_to_server, NeedsServicer(store, parts.broker.questions, features)),
        partial(add_NetworksServicer_to_server, NetworksServicer(**access)),
        partial(add_OverviewServicer_to_server, OverviewServicer(store, engine, clock)),
        partial(add_RaftMembershipServicer_to_server, parts.raft_membership),
        partial(add_RaftOperationsServicer_to_server, parts.raft_operations),
        partial(add_RootRotationsServicer_to_server, rotations),
        partial(add_UsersServicer_to_server, UsersServicer(**access)),
    ]
