"""Apply `up --scale` and `up --no-recreate` (pure)."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.document import Scalar
from pyswarm.cli.compose.reader import did_you_mean
from pyswarm.cli.compose.trees import services_of, with_entries, with_services, without_keys
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.spec import ServiceSpec


def with_scale(project: Project, arguments: Sequence[str]) -> Project:
    """Return the project as if its file set these `SERVICE=NUM`. Raises InvalidArgument, NotFound, InvalidStackFile."""
    services, scaled = services_of(project.tree), {}
    for argument in arguments:
        key, _, count = argument.partition("=")
        if not (count.isascii() and count.isdecimal()):
            raise InvalidArgument(f"invalid --scale option {argument!r}", remedy="Write SERVICE=NUM, such as web=3.")
        if key not in services:
            remedy = did_you_mean(key, services) or "Check its name, and its profile if it has one."
            raise NotFound(f"no such service: {key}", remedy=remedy)
        table, deploy = services[key].table, services[key].section("deploy")
        if deploy.text("mode").startswith("global") or deploy.get("autoscale") is not None:
            raise InvalidArgument(
                f"--scale does not apply to {key}, which is global or autoscaled",
                remedy="Change `deploy.mode` or `deploy.autoscale` in the Compose file.",
            )
        settings = with_entries(deploy.table, {"replicas": Scalar(count, table.location)})
        scaled[key] = with_entries(without_keys(table, ["scale"]), {"deploy": settings})
    return replace(project, tree=with_services(project.tree, scaled)) if scaled else project


def kept_specs(specs: Sequence[ServiceSpec], deployed: Mapping[str, ServiceSpec]) -> dict[str, ServiceSpec]:
    """Return the deployed versions of those `specs` that exist. As under Compose, they are still scaled."""

    def scaled(old: ServiceSpec, new: ServiceSpec) -> ServiceSpec:
        is_scalable = old.mode.replicated and new.mode.replicated and not (old.autoscale or new.autoscale)
        return replace(old, mode=new.mode) if is_scalable else old

    return {spec.name: scaled(deployed[spec.name], spec) for spec in specs if spec.name in deployed}
