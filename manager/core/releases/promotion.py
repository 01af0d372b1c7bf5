"""Draft the release that promotes the images of one stack to another, such as from staging to production (pure)."""

from msgspec.structs import replace

from pyswarm.common.rules.node_support.platforms import has_same_images
from pyswarm.manager.core.operations.stacks import StackEdit
from pyswarm.manager.core.releases.history import (
    require_release,
    require_stack,
    status_of,
)
from pyswarm.manager.core.releases.restore_points import one_time_steps
from pyswarm.manager.core.releases.submission import Draft, draft_deploy
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.proto.errors import FailedPrecondition, Option, Remedy
from pyswarm.proto.model.releases import (
    Phase,
    Release,
    ReleaseOptions,
    ReleasePolicy,
)
from pyswarm.proto.model.spec import ServiceSpec


def draft_promotion(context: Context, name: str, source: Release, *, reverts_hand_changes: bool) -> Draft:
    """Give a stack's services the images that those with the same keys have in another stack's release."""
    snapshot = context.snapshot
    stack = require_stack(snapshot, name)
    if status_of(require_stack(snapshot, source.stack), source.number).phase != Phase.SUCCEEDED:
        raise FailedPrecondition(
            f"release {source.number} of stack {source.stack} has not succeeded",
            remedy=Remedy(
                "Choose one that has with ",
                Option("--release"),
                f". `pyswarm stack history {source.stack}` lists them.",
            ),
        )
    sources = {spec.name.removeprefix(f"{source.stack}_"): spec for spec in source.services}
    specs = {
        spec.name.removeprefix(f"{name}_"): spec for spec in require_release(snapshot, name, stack.current).services
    }
    if not sources.keys() & specs.keys():
        raise FailedPrecondition(
            f"stacks {source.stack} and {name} have no service in common",
            remedy="A promotion matches services by their keys in the Compose file. Deploy the same file to both.",
        )

    # A service that the source lacks, or whose images are the same, stays as it runs, with any changes by hand.
    promoted = [_with_images_of(spec, sources[key]) if key in sources else spec for key, spec in specs.items()]
    deployed = {service.spec.name: service.spec for service in snapshot.services_of_stack(name)}
    same = {
        spec.name
        for spec in promoted
        if spec.name in deployed
        and has_same_images(spec, deployed[spec.name])
        and spec == specs[spec.name.removeprefix(f"{name}_")]
    }
    same |= {spec.name for key, spec in specs.items() if key not in sources and spec.name in deployed}

    # A rollback with data removes the steps whose work it has taken back, and the new version needs that work.
    steps = one_time_steps(promoted) & {spec.name for key, spec in specs.items() if key in sources}
    changed = [spec for spec in promoted if spec.name not in same and (spec.name in deployed or spec.name in steps)]

    options = ReleaseOptions(
        policy=ReleasePolicy.UNDO.value,
        commit=status_of(require_stack(snapshot, source.stack), source.number).commit,
        reverts_hand_changes=reverts_hand_changes,
        watched_services=tuple(sorted(same)),
    )
    edit, action = StackEdit(name=name, services=changed), f"promotion of {source.stack} {source.number}"
    return replace(draft_deploy(context, edit, options, action=action), requested=changed)


def _with_images_of(spec: ServiceSpec, source: ServiceSpec) -> ServiceSpec:
    template = spec.task_template
    images = {each.name: each.container_spec.image for each in source.task_template.companions}
    companions = tuple(
        replace(
            each, container_spec=replace(each.container_spec, image=images.get(each.name, each.container_spec.image))
        )
        for each in template.companions
    )
    container = replace(template.container_spec, image=source.task_template.container_spec.image)
    placement = replace(template.placement, platforms=source.task_template.placement.platforms)
    if (container, companions) == (template.container_spec, template.companions):
        return spec
    template = replace(template, container_spec=container, companions=companions, placement=placement)
    return replace(spec, task_template=template)
