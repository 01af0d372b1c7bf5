"""Shapes for the checks of routes, the proxy's planner, and connection draining."""

from functools import partial
from math import inf
from unittest.mock import patch

from lib.routes.route_api import PROXY, certificate_secret, routed
from lib.shapes.parts import NOW, Work, nodes_for, reconciled, replicas, shape, snapshot_of
from lib.specs.builders import a_service, counting_ids
from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.references.proxy_network import prepare_proxy_network, with_proxy_network
from pyswarm.manager.features.routes import checks
from pyswarm.manager.features.routes.certificates.sources import with_shared_certificates
from pyswarm.manager.features.routes.checks import check_routes
from pyswarm.manager.features.routes.proxy_plan import plan_proxy
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.manager.store.changes import Create
from pyswarm.proto.model.objects import Secret, Service
from pyswarm.proto.model.routes import HostCertificate
from pyswarm.proto.model.spec import SecretSpec, UpdateConfig
from pyswarm.proto.model.states import TaskState, UpdateOrder


def _services(size: int) -> list[Service]:
    return [Service(f"s{n}", spec=routed(f"stack{n}_web", f"h{n}.shop.test")) for n in range(size)]


@shape(check_routes, "each host of a domain has its own stack")
def _(size: int) -> Work:
    work = partial(check_routes, snapshot_of([PROXY]), list(map(Create, _services(size))))
    # The benchmark's sizes are past the limits, which would end the work early.
    return patch.multiple(checks, HOSTS_MAX=inf, ROUTE_BYTES_MAX=inf)(work)


@shape(plan_proxy, "each host has a certificate")
def _(size: int) -> Work:
    services = _services(size)
    secrets = [Secret(f"c{n}", version=1, spec=SecretSpec(name=f"c{n}")) for n in range(size)]
    records = [HostCertificate(f"h{n}.shop.test", secret_id=f"c{n}") for n in range(size)]
    stored = snapshot_of([PROXY], services, secrets, records, nodes_for(size))
    prepared = prepare_proxy_network(stored, [services[0].spec])[0]
    return partial(plan_proxy, prepared, new_id=counting_ids().__next__, now=0.0)


@shape(with_shared_certificates, "half the services of a stack name a wildcard, which the others share")
def _(size: int) -> Work:
    secret = Secret("tls", version=1, spec=certificate_secret("shop_tls", "*.shop.test"))
    specs = [routed(f"shop_s{n}", f"h{n}.shop.test", certificate="shop_tls" * (n % 2)) for n in range(size)]
    stored = snapshot_of([PROXY, secret], [Service(spec.name, spec=spec) for spec in specs])
    return partial(with_shared_certificates, stored, all_routes(stored))


@shape(reconcile, "each slot has a replaced task with open connections")
def _(size: int) -> Work:
    spec = routed("shop_web", "shop.test", replicas=size, update=UpdateConfig(order=UpdateOrder.START_FIRST))
    service, nodes = a_service(spec=with_proxy_network(spec)), nodes_for(size)
    tasks = replicas(service, size, nodes)
    draining = {"desired_state": TaskState.SHUTDOWN, "drain_connections_until": int(NOW) + 60}
    return reconciled(service, nodes, tasks, [replace(task, id=f"old-{task.id}", **draining) for task in tasks])
