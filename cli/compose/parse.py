"""Parse Compose files into the services of a stack, validated by the same rules as the store applies."""

from collections.abc import Collection, Mapping, Sequence
from errno import ENOENT
from functools import reduce

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.blame import position_of_cause
from pyswarm.cli.compose.containers.companions import companion_entries, map_container_tables
from pyswarm.cli.compose.containers.mounts import MountSources
from pyswarm.cli.compose.containers.variables import ReadText, with_env_files_inlined
from pyswarm.cli.compose.dependencies import with_one_shot_restart_defaults, without_cycles
from pyswarm.cli.compose.deploy import warn_about_member_groups
from pyswarm.cli.compose.document import FilePosition, Node, Table, failure, located, raise_together
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.fixed_addresses import with_fixed_addresses
from pyswarm.cli.compose.interpolation import Interpolation
from pyswarm.cli.compose.known_keys import SERVICE, TOP
from pyswarm.cli.compose.loader import parse_document
from pyswarm.cli.compose.merge import merge_tables
from pyswarm.cli.compose.networks_for_docker import with_networks_for_docker
from pyswarm.cli.compose.overrides import without_overridden
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.secrets_configs import StackData, declared_payloads
from pyswarm.cli.compose.serialize import serialize_tree
from pyswarm.cli.compose.service import StackContext, service_of
from pyswarm.cli.compose.service_networks import service_networks_of
from pyswarm.cli.compose.trees import scalars_in
from pyswarm.cli.compose.volumes import volumes_of
from pyswarm.common.problems import raise_if_any
from pyswarm.common.specs.affinity import with_stack_name
from pyswarm.common.validation.companions import companion_problems
from pyswarm.common.validation.specs import service_problems
from pyswarm.common.values.object_name import NAME_CHARACTERS_MAX, NAME_REMEDY, is_object_name, stack_service_name
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile, Option, Remedy
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.spec import ServiceSpec

_NO_VARIABLES: Mapping[str, str] = {}


class StackFile(Struct, frozen=True):
    """The services in file order, the secrets, configs and networks to create, and warnings for the author.

    `external_networks` must already exist; each comes with the position that names it. `implies_networks` is true if
    the files have no `networks`. `document` is the merged tree, with positions. `on_default_network` has the services
    that list no network. `expected_networks` says which external networks must be internal or encrypted.
    """

    services: tuple[ServiceSpec, ...]
    warnings: tuple[str, ...]
    secrets: tuple[StackData, ...] = ()
    configs: tuple[StackData, ...] = ()
    networks: tuple[NetworkSpec, ...] = ()
    external_networks: Mapping[str, FilePosition] = {}
    implies_networks: bool = True
    document: Table | None = None
    on_default_network: frozenset[str] = frozenset()
    expected_networks: tuple[NetworkSpec, ...] = ()


def _no_file_access(file: str) -> str:
    raise FileNotFoundError(ENOENT, "files cannot be read here", file)


def parse_stack(
    files: Sequence[tuple[str, str]],
    *,
    stack: str,
    environment: Mapping[str, str],
    read_text: ReadText = _no_file_access,
    folder: str = "",
) -> StackFile:
    """Return the services of `stack` that `files`, as (name, text), describe together.

    `read_text` reads a service's `env_file`. Relative mount paths are resolved from the absolute path `folder`, and are
    refused without it.

    Raises InvalidStackFile, which names file, line and column, and InvalidArgument for the stack's name.
    """
    check_stack_name(stack)
    if not files:
        raise InvalidArgument("no stack file given", remedy="Specify one with -c FILE.")
    warnings = Warnings()
    interpolation = Interpolation(environment)
    documents = _documents(files, interpolation)
    tree = reduce(merge_tables, documents)
    interpolation.warn(warnings)
    try:
        top = Section(with_fixed_addresses(tree, stack, only_persistent=True), "")
        return _stack_of(top, stack, environment, read_text, folder, warnings)
    except InvalidStackFile as error:
        raise _with_unset_hint(error, interpolation) from error


def parse_tree(
    tree: Table,
    *,
    stack: str,
    environment: Mapping[str, str] = _NO_VARIABLES,
    read_text: ReadText = _no_file_access,
    folder: str = "",
    shortens_names: bool = False,
    unsets_variables: bool = False,
) -> StackFile:
    """Like `parse_stack`, for a tree that needs no merging and no interpolation.

    With `shortens_names`, a service's name may be too long: see `stack_service_name`. With `unsets_variables`, a
    variable without a value unsets the image's, instead of being left out.
    """
    check_stack_name(stack)
    top = Section(tree, "")
    return _stack_of(
        top,
        stack,
        environment,
        read_text,
        folder,
        Warnings(),
        shortens_names=shortens_names,
        unsets_variables=unsets_variables,
    )


def _stack_of(
    top: Section,
    stack: str,
    environment: Mapping[str, str],
    read_text: ReadText,
    folder: str,
    warnings: Warnings,
    *,
    shortens_names: bool = False,
    unsets_variables: bool = False,
) -> StackFile:
    services = top.section("services")
    entries = [services.section(name) for name in services.table.entries]
    raise_together([*top.key_errors(TOP), *(refusal for entry in entries for refusal in entry.key_errors(SERVICE))])
    top.check_keys(TOP, warnings)
    if not entries:
        raise failure(services.location, "no services", "Write `services:` with at least one service.")
    _check_names(services, stack, shortens_names=shortens_names)
    secrets = declared_payloads(top, "secrets", stack=stack, environment=environment, warnings=warnings)
    configs = declared_payloads(top, "configs", stack=stack, environment=environment, warnings=warnings)
    volumes = volumes_of(top, stack=stack, warnings=warnings)
    sources = MountSources(volumes, folder, environment.get("HOME", "") if folder else "")
    networks = service_networks_of(top, stack=stack, warnings=warnings)
    names = services.table.entries.keys()
    context = StackContext(
        stack, environment, secrets, configs, sources, read_text, unsets_variables, names, networks.of_service
    )
    specs = [_service(services, name, context, warnings) for name in names]
    specs = with_one_shot_restart_defaults(services, without_cycles(services, specs, warnings), warnings)
    warn_about_member_groups(entries, specs, warnings)
    return StackFile(
        tuple(specs),
        warnings.lines(),
        secrets.to_create,
        configs.to_create,
        networks.networks,
        networks.external,
        networks.is_implied,
        top.table,
        frozenset(stack_service_name(stack, name) for name in networks.on_default),
        networks.expected,
    )


def _with_unset_hint(error: InvalidStackFile, interpolation: Interpolation) -> InvalidStackFile:
    """Mention unset variables, because one of them may have caused the error."""
    names = ", ".join(sorted({name for name, _ in interpolation.unset}))
    if not names:
        return error
    hint = f"Variables without a value: {names}. Set them, or load them from a file: "
    return InvalidStackFile(
        error.message, remedy=Remedy(*error.remedy_parts, "\n", hint, Option("--env-file", ".env"), ".")
    )


def merged_text(
    files: Sequence[tuple[str, str]], *, environment: Mapping[str, str] | None, read_text: ReadText = _no_file_access
) -> str:
    """Return `files`, as (name, text), merged into one; with variables replaced if there is an `environment`.

    Literal dollar signs are then doubled, so that the text can be deployed. `read_text` is as for
    `parse_stack`. Raises InvalidStackFile.
    """
    interpolation = None if environment is None else Interpolation(environment)
    tree = with_networks_for_docker(without_overridden(reduce(merge_tables, _documents(files, interpolation))))
    if environment is not None:
        tree = map_container_tables(tree, lambda section: with_env_files_inlined(section, environment, read_text))
    return serialize_tree(tree, has_variables=interpolation is None)


def tree_text(tree: Table) -> str:
    """Return a stack file for which `parse_stack` gives the same result as `parse_tree(tree)`."""
    return serialize_tree(with_networks_for_docker(tree), has_variables=False)


def check_stack_name(stack: str) -> None:
    """Raises InvalidArgument unless `stack` can be the first part of a service's name."""
    if len(stack) > NAME_CHARACTERS_MAX:
        raise InvalidArgument(
            f"the stack name is too long: {len(stack)} characters", remedy=f"Use at most {NAME_CHARACTERS_MAX}."
        )
    if not is_object_name(stack):
        raise InvalidArgument(f'invalid stack name "{stack}"', remedy=NAME_REMEDY)


def _documents(files: Sequence[tuple[str, str]], interpolation: Interpolation | None) -> list[Table]:
    documents = [parse_document(text, name) for name, text in files]
    if interpolation is None:
        return documents
    interpolated = [_interpolated(document, interpolation) for document in documents]
    interpolation.check_required()
    return interpolated


def _interpolated(document: Table, interpolation: Interpolation) -> Table:
    """Only the keys that are applied are interpolated: extension fields may hold anything."""
    entries: dict[str, Node] = {
        key: node if key.startswith("x-") else interpolation.tree(node) for key, node in document.entries.items()
    }
    return Table(entries, document.keys, document.location)


def _check_names(services: Section, stack: str, *, shortens_names: bool) -> None:
    keys_by_name: dict[str, str] = {}
    for key, location in services.table.keys.items():
        if (length := len(stack) + 1 + len(key)) > NAME_CHARACTERS_MAX and not shortens_names:
            message = f"{services.name(key)}: the service name is too long: {length} characters"
            raise failure(location, message, f"Use at most {NAME_CHARACTERS_MAX}.")
        name = stack_service_name(stack, key)
        if (other := keys_by_name.setdefault(name, key)) != key:
            message = f"{services.name(key)} and {services.name(other)} would both be named {name}"
            raise failure(location, message, "Rename one of them: a dot in a service's name becomes an underscore.")


def _service(services: Section, name: str, context: StackContext, warnings: Warnings) -> ServiceSpec:
    section = services.section(name)
    spec = service_of(section, name, context, warnings)
    spec = _with_stack_names(spec, context.stack, services.table.entries.keys(), section)
    try:
        raise_if_any(section.path, service_problems(spec))
    except InvalidArgument as error:
        location = _location_among_files(section, name, context) or _location_of_problems(section, spec)
        raise failure(location or services.table.keys[name], error.message, error.remedy) from error
    return spec


def _location_among_files(service: Section, name: str, context: StackContext) -> FilePosition | None:
    """Return the position of the first problem's cause, if the service has values from another file than its own."""
    if all(scalar.location.file == service.location.file for scalar in scalars_in(service.table)):
        return None

    def first_problem(table: Node) -> str:
        assert isinstance(table, Table)
        spec = service_of(Section(table, service.path), name, context, Warnings())
        return next((problem.message for problem in service_problems(spec)), "")

    original = first_problem(service.table)

    def is_cured(table: Node) -> bool:
        try:
            return first_problem(table) != original
        except InvalidArgument:
            return False  # a required value was removed

    return position_of_cause(service.table, is_cured)


def _location_of_problems(service: Section, spec: ServiceSpec) -> FilePosition | None:
    """Return the position of the first invalid companion, unless the service is invalid without its companions too."""
    task = spec.task_template
    if any(service_problems(replace(spec, task_template=replace(task, companions=())))):
        return None
    pairs = zip(companion_entries(service), task.companions, strict=True)
    return next((entry.location for entry, companion in pairs if any(companion_problems(companion, task))), None)


def _with_stack_names(spec: ServiceSpec, stack: str, names: Collection[str], section: Section) -> ServiceSpec:
    placement = spec.task_template.placement
    if not placement.affinities:
        return spec
    with located(section.location, section.path):
        affinities = tuple(with_stack_name(text, stack=stack, services=names) for text in placement.affinities)
    template = replace(spec.task_template, placement=replace(placement, affinities=affinities))
    return replace(spec, task_template=template)
