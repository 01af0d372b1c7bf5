"""Resolve `env_file`, `label_file` and variables without a value, as Compose does."""

from collections.abc import Mapping
from functools import partial

from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.containers.variables import env_file_entry
from pyswarm.cli.compose.conventions.sources import Sources
from pyswarm.cli.compose.document import Node, Scalar, Table, located
from pyswarm.cli.compose.dot_env import Variables, parse_dot_env_exactly
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import map_at, text_at, text_node, with_entries, without_keys
from pyswarm.cli.flags.env_file import parse_env_file


def with_files_inlined(top: Table, environment: Mapping[str, str], sources: Sources) -> Table:
    """Return the tree with all variables under `environment` and all labels under `labels`. Raises InvalidStackFile."""

    def container(section: Section) -> Table:
        entries = {"environment": _variables(section, environment, sources), "labels": _labels(section, sources)}
        table = without_keys(section.table, {"env_file", "label_file", *entries})
        return with_entries(table, {key: node for key, node in entries.items() if node.entries})

    return map_container_tables(top, container)


def with_own_environment(top: Table, environment: Mapping[str, str]) -> Table:
    """Fill in what an included project takes from `environment`, the variables that only its own env files set."""
    top = map_container_tables(top, lambda c: map_at(c.table, "environment", partial(_passed_through, environment)))
    for path in ("secrets.*", "configs.*"):
        top = map_at(top, path, partial(_with_content, environment))
    return top


def _passed_through(environment: Mapping[str, str], variables: Node) -> Node:
    if not isinstance(variables, Table):
        return variables
    names = [name for name, node in variables.entries.items() if _is_null(node) and name in environment]
    return with_entries(variables, {name: text_node(environment[name], variables.keys[name]) for name in names})


def _with_content(environment: Mapping[str, str], payload: Node) -> Node:
    variable = text_at(payload, "environment")
    if not isinstance(payload, Table) or variable not in environment:
        return payload
    content = text_node(environment[variable], payload.keys["environment"])
    return with_entries(without_keys(payload, {"environment"}), {"content": content})


def _variables(container: Section, environment: Mapping[str, str], sources: Sources) -> Table:
    own = _passed_through(environment, _pairs(container, "environment"))
    assert isinstance(own, Table)
    own_values = {
        name: node.text for name, node in own.entries.items() if isinstance(node, Scalar) and not node.is_null
    }
    values: dict[str, str] = {}
    entries: dict[str, Node] = {}
    for item in container.items("env_file"):
        path, is_raw, is_required = env_file_entry(container, item, sources.warnings)
        if not is_required and not sources.files.is_file(path):
            continue
        name, text = sources.files.display_name(path), sources.read(path, container.name("env_file"), item.location)
        visible = Variables(values, own_values, environment)
        if is_raw and isinstance(item, Table):
            file_values = _raw_values(container, item, name, text, visible)
        else:
            file_values = parse_dot_env_exactly(name, text, visible, sources.warnings)
        values |= file_values
        entries |= _counted(file_values, item, sources)
    # A variable that has no value here or in the environment is unset, even if a file or the image has set it.
    return with_entries(with_entries(Table({}, own.keys, own.location), entries), own.entries)


def _raw_values(container: Section, item: Node, name: str, text: str, visible: Mapping[str, str]) -> dict[str, str]:
    with located(item.location, container.name("env_file")):
        lines = [line.partition("=") for line in parse_env_file(name, text)]
    return {key: value if equals else visible[key] for key, equals, value in lines if equals or key in visible}


def _labels(container: Section, sources: Sources) -> Table:
    own = _pairs(container, "labels")
    values: dict[str, str] = {}
    entries: dict[str, Node] = {}
    for item in container.items("label_file"):
        path = container.text_of("label_file", item)
        text = sources.read(path, container.name("label_file"), item.location)
        file_values = parse_dot_env_exactly(sources.files.display_name(path), text, values, sources.warnings)
        values |= file_values
        entries |= _counted(file_values, item, sources)
    return with_entries(with_entries(Table({}, own.keys, own.location), entries), own.entries)


def _counted(values: Mapping[str, str], item: Node, sources: Sources) -> dict[str, Node]:
    entries: dict[str, Node] = {name: text_node(value, item.location) for name, value in values.items()}
    sources.count(Table(entries, {}, item.location), item.location)
    return entries


def _pairs(container: Section, key: str) -> Table:
    """Return `environment` or `labels`, which `merging.canonical` has made a mapping if it is valid."""
    if not isinstance(container.get(key), Table):
        container.pairs(key)  # raises the parser's error
    return container.section(key).table


def _is_null(node: Node) -> bool:
    return isinstance(node, Scalar) and node.is_null
