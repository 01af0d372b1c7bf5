"""Build the spec of a job that runs one task without retries (pure).

The values have the syntax of `service create`'s flags. That command's own `new_spec` needs Click for its option tables.
"""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from pyswarm.cli.flags.networks import with_networks
from pyswarm.cli.flags.shell_words import words_of
from pyswarm.cli.flags.update_order import with_default_order
from pyswarm.cli.flags.values import parse_env, parse_secret
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import ContainerSpec, ReplicatedJob, RestartPolicy, ServiceMode, ServiceSpec, TaskSpec
from pyswarm.proto.model.states import RestartCondition


def job_spec(
    name: str,
    image: str,
    args: Sequence[str],
    *,
    entrypoint: str | None,
    env: Mapping[str, str],
    networks: Sequence[str],
    secrets: Sequence[str],
    stack: str,
) -> ServiceSpec:
    """Raises InvalidArgument."""
    container = ContainerSpec(
        image=image,
        args=tuple(args),
        env=parse_env([f"{key}={value}" for key, value in env.items()], {}),
        secrets=tuple(parse_secret(text) for text in secrets),
    )
    if entrypoint is not None:
        container = replace(container, command=words_of("--entrypoint", entrypoint))

    template = TaskSpec(
        container_spec=container,
        networks=with_networks((), {"network": networks}),
        restart_policy=RestartPolicy(condition=RestartCondition.NONE),
    )
    spec = ServiceSpec(
        name=name,
        labels={STACK_LABEL: stack} if stack else {},
        task_template=template,
        mode=ServiceMode(replicated_job=ReplicatedJob(max_concurrent=1, total_completions=1)),
    )
    return with_default_order(spec, for_update=True, for_rollback=True)
