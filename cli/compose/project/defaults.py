"""The restart policy and update settings of a project's service whose file does not choose them.

docs/decisions/212-restart-defaults.md gives the reasons.
"""

from msgspec.structs import replace

from pyswarm.cli.compose.deploy import has_restart_setting
from pyswarm.cli.compose.reader import Section
from pyswarm.common.rules.mount_claims import has_writable_mount
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.spec import ServiceSpec, containers_of
from pyswarm.proto.model.states import FailureAction, PublishMode, RestartCondition, UpdateOrder


def with_compose_defaults(spec: ServiceSpec, service: Section, *, is_awaited: bool) -> ServiceSpec:
    """`is_awaited` says that another service waits for this one to complete. The parser has given it no restarts."""
    if spec.mode.is_job or is_awaited:
        return spec  # a rollback would run the step's previous version again
    task = spec.task_template
    if not has_restart_setting(service):
        task = replace(task, restart_policy=replace(task.restart_policy, condition=RestartCondition.ON_FAILURE))
    update, rollback = spec.update_config, spec.rollback_config
    deploy = service.section("deploy")
    if deploy.section("update_config").is_blank("failure_action"):
        update = replace(update, failure_action=FailureAction.ROLLBACK)
    if deploy.section("update_config").is_blank("order"):
        update = replace(update, order=UpdateOrder.START_FIRST if _can_overlap(spec) else UpdateOrder.STOP_FIRST)
    if deploy.section("rollback_config").is_blank("order"):
        rollback = replace(rollback, order=update.order)
    return replace(spec, task_template=task, update_config=update, rollback_config=rollback)


def _can_overlap(spec: ServiceSpec) -> bool:
    """Whether two tasks of a slot share no storage, and need no port or device that only one can have."""
    task = spec.task_template
    return not (
        spec.stable_slots
        or has_writable_mount(task)
        or any(port.publish_mode is PublishMode.HOST for port in spec.endpoint_spec.ports)
        or any(network.network_name == HOST for network in task.networks)
        or any(c.confinement and (c.confinement.devices or c.confinement.device_requests) for c in containers_of(task))
    )
