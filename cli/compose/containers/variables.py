"""Parse a container's environment: `env_file:`, `environment:`, secrets, and variables passed through from outside.

Pure: the caller supplies the function that reads files.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Sequence, Table, failure
from pyswarm.cli.compose.dot_env import parse_dot_env
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import ENV_FILE, SECRET_VARIABLE
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.secrets_configs import DeclaredPayloads, declared_name
from pyswarm.cli.flags.env_file import parse_env_file
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile
from pyswarm.proto.model.spec import SecretReference

ReadText = Callable[[str], str]
"""Return the text of a file that the stack file names; relative paths start at its directory. Raises OSError."""


class _Variable(NamedTuple):
    """A variable. `ambiguous_file` names its env file if Docker Compose would parse a different value from it."""

    name: str
    value: str | None
    location: FilePosition
    ambiguous_file: str = ""


def variables_of(
    container: Section,
    environment: Mapping[str, str],
    read_text: ReadText,
    warnings: Warnings,
    *,
    unsets: bool = False,
) -> tuple[str, ...]:
    """Return NAME=value entries in the order written, without the variables that come from secrets.

    The last value of a name wins, and `environment:` overrides all files. With `unsets`, a variable without any value
    is a bare NAME, which unsets the image's. Raises InvalidStackFile.
    """
    secrets = _secret_entries(container)
    variables: dict[str, _Variable] = {}
    for variable in (
        *_from_files(container, environment, read_text, warnings),
        *(_Variable(*pair) for pair in container.pairs("environment", without=secrets)),
    ):
        name, value, location, _ = variable
        if name in secrets:
            continue
        if value is not None:
            variables[name] = variable
        elif name in environment:
            variables[name] = _Variable(name, environment[name], location)
        elif unsets:
            variables[name] = variable
        elif name in variables:
            continue  # the earlier value stays
        else:
            warnings.add(location, name, "is not set: leaving it out", noun="variable")
    for name, _, location, file in variables.values():
        if file:
            predicate = (
                f"is taken literally from {file}, with any quotes, comment or dollar sign, unlike in Docker Compose "
                f"and `--env-file`: write `- path: {file}` to read it as they do, and add `format: raw` to keep it"
            )
            warnings.add(location, name, predicate, noun="variable")
    return tuple(name if value is None else f"{name}={value}" for name, value, _, _ in variables.values())


def secret_variables_of(container: Section, declared: DeclaredPayloads, warnings: Warnings) -> list[SecretReference]:
    """Return a reference for each `NAME: {secret: KEY}` in `environment`. Raises InvalidStackFile."""
    references = []
    for variable, table in _secret_entries(container).items():
        entry = Section(table, f"{container.name('environment')}.{variable}")
        if "secret" not in table.entries:
            remedy = "Quote it if it is meant as a string. For a secret's value, write {secret: NAME}."
            raise container.type_error(f"environment.{variable}", table, "a string", remedy)
        entry.check_keys(SECRET_VARIABLE, warnings)
        key = entry.text_of("secret", table.entries["secret"])
        name = declared_name(entry.path, "secrets", table.entries["secret"], key, declared)
        references.append(SecretReference(secret_name=name, variable=variable))
    return references


def with_env_files_inlined(container: Section, environment: Mapping[str, str], read_text: ReadText) -> Table:
    """Inline a long-syntax `env_file`, which Docker's `stack deploy` refuses. Raises InvalidStackFile."""
    table, location = container.table, container.location
    if not _uses_long_syntax(table.entries.get("env_file")):
        return table
    values = variables_of(container, environment, read_text, Warnings())
    variables: Node
    if secrets := _secret_entries(container):
        pairs = (text.partition("=") for text in values)
        entries: dict[str, Node] = {**{name: Scalar(value, location, False) for name, _, value in pairs}, **secrets}
        variables = Table(entries, dict.fromkeys(entries, location), location)
    else:
        variables = Sequence(tuple(Scalar(text, location, is_plain=False) for text in values), location)
    other_entries = {key: node for key, node in table.entries.items() if key != "env_file"}
    return Table({**other_entries, "environment": variables}, table.keys, location)


def _secret_entries(container: Section) -> dict[str, Table]:
    node = container.get("environment")
    entries = node.entries if isinstance(node, Table) else {}
    return {name: value for name, value in entries.items() if isinstance(value, Table)}


def _uses_long_syntax(node: Node | None) -> bool:
    return any(isinstance(item, Table) for item in (node.items if isinstance(node, Sequence) else (node,)))


def _from_files(
    service: Section, environment: Mapping[str, str], read_text: ReadText, warnings: Warnings
) -> Iterator[_Variable]:
    node = service.get("env_file")
    if node is None:
        return
    for item in node.items if isinstance(node, Sequence) else (node,):
        file, is_raw, is_required = env_file_entry(service, item, warnings)
        compose_values: Mapping[str, str] = {}
        try:
            text = read_text(file)
            # Docker's `stack deploy` supports only the short syntax, and reads such a file literally.
            if not isinstance(item, Table):
                compose_values = _read_as_compose(file, text, environment)
            entries = parse_env_file(file, text) if is_raw else _as_assignments(parse_dot_env(file, text, environment))
        except InvalidArgument as error:
            hint = f" To read the file as Docker Compose does, write `- path: {file}`." if compose_values else ""
            message = f"{service.name('env_file')}: {error.message}"
            raise failure(item.location, message, error.remedy + hint) from error
        except OSError as error:
            if isinstance(error, FileNotFoundError) and not is_required:
                continue
            raise failure(
                item.location,
                f"{service.name('env_file')}: cannot read {file}: {error.strerror}",
                "Paths are relative to the stack file's directory.",
            ) from error
        for entry in entries:
            name, equals, value = entry.partition("=")
            is_ambiguous = compose_values.get(name, value) != value
            yield _Variable(name, value if equals else None, item.location, file if is_ambiguous else "")


def _read_as_compose(file: str, text: str, environment: Mapping[str, str]) -> Mapping[str, str]:
    """Return the variables as Docker Compose would read them, or none if it would reject the file."""
    try:
        return parse_dot_env(file, text, environment)
    except InvalidStackFile:
        return {}


def env_file_entry(service: Section, node: Node, warnings: Warnings) -> tuple[str, bool, bool]:
    """Return (path, whether it is read literally, whether it is required)."""
    if not isinstance(node, Table):
        return service.text_of("env_file", node), True, True
    entry = Section(node, service.name("env_file"))
    entry.check_keys(ENV_FILE, warnings)
    if entry.get("path") is None:
        raise failure(entry.location, f"{entry.path} has no path", "Write path: FILE.")
    is_raw = entry.choice("format", {"raw": True}, default=False)
    return entry.text("path"), is_raw, entry.get("required") is None or entry.flag("required")


def _as_assignments(values: Mapping[str, str]) -> list[str]:
    return [f"{name}={value}" for name, value in values.items()]
