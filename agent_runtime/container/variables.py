"""Add secret variables to a process and expand `$(NAME)`, just before it is started. Blocking.

The result goes only into the start program, which is in memory. The container's record and its config.json keep the
original, unexpanded variables and arguments.
"""

from msgspec.structs import replace

from pyswarm.agent_runtime.bundle.runtime_spec import Process
from pyswarm.common.specs.variable_expansion import STRING_BYTES_MAX, check_variable_value, expand_command
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb


def with_variables(process: Process, config: pb.ContainerConfig) -> Process:
    """Return a container's main process as it is executed. Raises SwarmError."""
    if not config.secret_variables and not config.expand_variables:
        return process
    secrets = {variable.name: _read(variable) for variable in config.secret_variables}
    lines, args = tuple(config.env), process.args
    if config.expand_variables:
        # The container's own arguments come last. Those from its image and the init are not expanded.
        first = len(args) - len(config.entrypoint) - len(config.args)
        lines, expanded = expand_command(lines, args[first:], secrets)
        args = (*args[:first], *expanded)
    env = {line.partition("=")[0]: line for line in process.env}
    env |= {name: f"{name}={value}" for name, value in secrets.items()}
    # The last line for a name wins, and a bare NAME has already unset it.
    last = {line.partition("=")[0]: line for line in lines}
    env |= {name: line for name, line in last.items() if line != name}
    return replace(process, args=args, env=tuple(env.values()))


def _read(variable: pb.SecretVariable) -> str:
    try:
        with open(variable.path, "rb") as file:
            value = file.read(STRING_BYTES_MAX + 1)
    except OSError as error:
        raise FailedPrecondition(
            f"failed to read the secret of the environment variable {variable.name}: {error.strerror}",
            remedy="A node keeps secrets only until it reboots. Replace the task: `pyswarm service update --force`.",
        ) from error
    check_variable_value(variable.name, value, source="its secret")
    return value.decode(errors="surrogateescape")
