"""Say what a service's replicas keep, and what that costs, for plans and `why` (pure)."""

from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.common.specs.storage.volume_options import is_node_local_volume
from pyswarm.manager.core.tasks.run_guard import waits_for_silent_nodes
from pyswarm.proto.model.keeps import Keeps
from pyswarm.proto.model.objects import PROJECT_LABEL, Service
from pyswarm.proto.model.spec import mounts_of


def describe_keeps(service: Service, *, is_new: bool = False) -> str:
    """Return a sentence about one replica, without its subject; "" if the replicas are disposable.

    No node has looked at the image of a service that `is_new`.
    """
    keeps = service.keeps
    clauses = [f"keeps {_listed(kept)}"] if (kept := _kept(service, keeps, is_new=is_new)) else []
    if cost := _failover_cost(service, keeps):
        clauses.append(f"{cost}, unless `deploy.failover: always`")
    return "; ".join(clauses)


def _kept(service: Service, keeps: Keeps, *, is_new: bool) -> list[str]:
    kept = []
    if targets := [volume.target for volume in keeps.named_volumes]:
        kept.append(f"its volume{'s' * (len(targets) > 1)} at {_listed(targets)}")
    elif keeps.volumes and is_new and PROJECT_LABEL not in service.spec.labels:
        kept.append("any VOLUME of its image (and then waits for its node)")
    if keeps.folders:
        kept.append("its host folders")
    if keeps.files:
        kept.append("its files through restarts")
    if keeps.identity:
        kept.append("its name and address")
    return kept


def _failover_cost(service: Service, keeps: Keeps) -> str:
    spec = service.spec
    if waits_for_silent_nodes(spec):
        return "runs again elsewhere only once it is known to have stopped"
    if spec.mode.replicated is None or always_fails_over(spec):
        return ""
    if any(map(is_node_local_volume, mounts_of(spec.task_template))):
        return "waits for its node if that is lost"
    if keeps.is_sole_writer:
        return "is replaced only once it is known to have stopped"
    return "moves only to a node that has those folders' content" if keeps.folders else ""


def _listed(items: list[str]) -> str:
    *others, last = items
    return f"{', '.join(others)} and {last}" if others else last
