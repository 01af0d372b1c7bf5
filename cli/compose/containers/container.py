"""Parse the keys that describe one container. service.py adds those that only the main container has."""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.containers.health import check_of, pre_stop_of
from pyswarm.cli.compose.containers.host_settings import ulimits_of
from pyswarm.cli.compose.containers.mounts import MountSources, mounts_of
from pyswarm.cli.compose.containers.privileges import with_privileges
from pyswarm.cli.compose.containers.variables import ReadText, secret_variables_of, variables_of
from pyswarm.cli.compose.document import failure, located
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.secrets_configs import DeclaredPayloads, configs_used, secrets_used
from pyswarm.common.specs.storage.storage_options import parse_layer_limit
from pyswarm.proto.model.confinement import AUTO, OF_THE_NODE
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import SWITCHES, ContainerSpec


class ContainerContext(Struct, frozen=True):
    """The context needed to resolve a container's keys.

    `environment` supplies the variables that the file lists without a value. `secrets`, `configs` and `sources` are
    what the file declares. `read_text` reads the files it names.
    """

    stack: str
    environment: Mapping[str, str]
    secrets: DeclaredPayloads
    configs: DeclaredPayloads
    sources: MountSources
    read_text: ReadText
    unsets_variables: bool


def container_of(section: Section, resources: Section, context: ContainerContext, warnings: Warnings) -> ContainerSpec:
    """Return the container in `section`; `resources` may request its devices. Raises InvalidStackFile."""
    command, args = _command_line(section)
    container = ContainerSpec(
        image=section.text("image"),
        command=command,
        args=args,
        env=variables_of(section, context.environment, context.read_text, warnings, unsets=context.unsets_variables),
        dir=section.text("working_dir"),
        user=section.text("user"),
        groups=section.texts("group_add"),
        labels=labels_of(section, context.stack),
        mounts=mounts_of(section, context.sources, warnings),
        stop_signal=section.text("stop_signal"),
        capability_add=section.texts("cap_add"),
        capability_drop=section.texts("cap_drop"),
        read_only=section.flag("read_only"),
        init=section.flag("init"),
        tty=section.flag("tty"),
        open_stdin=section.flag("stdin_open"),
        oom_score_adj=section.integer("oom_score_adj", minimum=-1000),
        secrets=(
            *secrets_used(section, context.secrets, warnings),
            *secret_variables_of(section, context.secrets, warnings),
        ),
        configs=configs_used(section, context.configs, warnings),
        healthcheck=check_of(section, "healthcheck", warnings),
        readiness=check_of(section, "readiness", warnings),
        pre_stop=pre_stop_of(section, warnings),
        ulimits=ulimits_of(section, warnings),
        user_namespace=section.choice("userns_mode", {AUTO: AUTO, OF_THE_NODE: OF_THE_NODE}, ""),
        layer_limit_bytes=_layer_limit(section.section("storage_opt")),
    )
    container = replace(container, **{name: section.flag(name) for name in SWITCHES})
    return with_privileges(container, section, resources, context.read_text, warnings)


def _command_line(section: Section) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the entrypoint and its arguments.

    An empty `entrypoint` removes the image's. A spec cannot express that, but running the command as the entrypoint is
    equivalent.
    """
    entrypoint, command = section.words("entrypoint"), section.words("command")
    if section.get("entrypoint") is None or entrypoint not in ((), ("",)):
        return entrypoint, command
    if not command:
        message = f"{section.name('entrypoint')} is empty and there is no command"
        remedy = "Add command: with the program to run. To run the image's entrypoint, remove the key."
        raise failure(section.table.keys["entrypoint"], message, remedy)
    return command, ()


def _layer_limit(storage: Section) -> int:
    options = {name: storage.text(name) for name in storage.table.entries if not storage.is_blank(name)}
    with located(storage.location, storage.path):
        return parse_layer_limit(options)


def labels_of(section: Section, stack: str) -> dict[str, str]:
    return {**section.text_map("labels"), STACK_LABEL: stack}
