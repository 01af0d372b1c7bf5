"""Translate a container's `env`, `envFrom`, `command` and `args`, with the kubelet's rules for `$(VAR)`.

`envFrom` comes first, then `env` in order, and a later definition replaces an earlier one. Only `value` is expanded,
and it sees the variables as they are at its position. Command and arguments see the final values.
"""

from collections.abc import Mapping

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value
from pyswarm.cli.kubernetes.pod.downward_api import DownwardApi
from pyswarm.cli.kubernetes.pod.values import Parts, Placeholder, SecretValue, joined, literal_text, template_text
from pyswarm.cli.kubernetes.pod_interface import KeyValues, Sources
from pyswarm.cli.kubernetes.reader import Reader, suggestion
from pyswarm.common.specs.variable_expansion import Reference, escape_references, split_references
from pyswarm.common.validation.specs import MAX_SERVICE_BYTES

HELPER_PREFIX = "PYSWARM_SECRET_"
"""The prefix of helper variables. A helper holds a secret that is still referenced after its variable is redefined."""

_PASSWORD_SUFFIXES = ("PASSWORD", "PASSWD", "_PASS")
_PASSWORD_CHARACTERS_MIN = 8
"""Shorter values are assumed to be switches, such as ALLOW_EMPTY_PASSWORD=yes, and not passwords."""

_OPTIONAL = "a missing object or key sets no variable"

ENV_VAR = Fields(
    "EnvVar",
    supported={"name": "the variable", "value": "its value, with `$(VAR)` expanded", "valueFrom": "see EnvVarSource"},
)
ENV_VAR_SOURCE = Fields(
    "EnvVarSource",
    supported={
        "configMapKeyRef": "the key's value",
        "secretKeyRef": "`{secret: NAME}`",
        "fieldRef": "see ObjectFieldSelector",
        "resourceFieldRef": "see ResourceFieldSelector",
    },
    refused={"fileKeyRef": "Read the file in the container's command."},
)
CONFIG_MAP_KEY = Fields(
    "ConfigMapKeySelector", supported={"name": "a ConfigMap in the input", "key": "its key", "optional": _OPTIONAL}
)
SECRET_KEY = Fields(
    "SecretKeySelector", supported={"name": "a Secret in the input", "key": "its key", "optional": _OPTIONAL}
)
ENV_FROM = Fields(
    "EnvFromSource",
    supported={
        "configMapRef": "a variable for each key",
        "secretRef": "a secret variable for each key",
        "prefix": "precedes each name",
    },
)
CONFIG_MAP_ENV = Fields("ConfigMapEnvSource", supported={"name": "a ConfigMap in the input", "optional": _OPTIONAL})
SECRET_ENV = Fields("SecretEnvSource", supported={"name": "a Secret in the input", "optional": _OPTIONAL})

_Word = list[str | Reference]


class Environment:
    """The variables of one container. References can also name `service_variables`, which are not set themselves."""

    def __init__(
        self, container: Reader, sources: Sources, downward_api: DownwardApi, service_variables: Mapping[str, str]
    ) -> None:
        self._container = container
        self._sources = sources
        self._downward_api = downward_api
        self._service_variables = service_variables
        self._variables: dict[str, Parts] = {}
        self._written_values: dict[str, str] = {}
        self._substituted_characters = 0
        for source in container.children("envFrom", ENV_FROM):
            self._add_all(source)
        for variable in container.children("env", ENV_VAR):
            self._add(variable)
        self._command_line = {key: [self._word(text) for text in container.texts(key)] for key in ("command", "args")}
        tokens = (token for words in self._command_line.values() for word in words for token in word)
        self._needs_expansion = any(isinstance(token, Reference) for token in tokens) or any(
            len(parts) > 1 and any(isinstance(part, SecretValue) for part in parts)
            for parts in self._variables.values()
        )

    def keys(self) -> dict[str, Value]:
        """Return `entrypoint`, `command`, `environment` and `expand_variables`."""
        expands = self._needs_expansion
        command, args = (
            ["".join(_word_token(token, expands=expands) for token in word) for word in self._command_line[key]]
            for key in ("command", "args")
        )
        return {
            "entrypoint": command,
            "command": args,
            "environment": self._entries(expands=expands),
            "expand_variables": expands or None,
        }

    def plain_passwords(self) -> tuple[str, ...]:
        """Return the names of the variables that look like passwords and do not come from a Secret."""
        return tuple(
            name
            for name, parts in self._variables.items()
            if name.upper().endswith(_PASSWORD_SUFFIXES) and len(literal_text(parts) or "") >= _PASSWORD_CHARACTERS_MIN
        )

    def probe_command(self, words: tuple[str, ...]) -> list[str]:
        """Expand a probe's command. The kubelet uses only the `value` fields of `env`, as they are written."""

        def expanded(token: str | Reference) -> str:
            if isinstance(token, str) or token.name not in self._written_values:
                return str(token)
            return literal_text(self._charge_size((self._written_values[token.name],))) or ""

        command = ["".join(map(expanded, split_references(word))) for word in words]
        return list(map(escape_references, command)) if self._needs_expansion else command

    def subpath(self, mount: Reader) -> Parts:
        """Expand a mount's `subPathExpr`, in which each variable must have a value."""
        parts: list[str | Placeholder | SecretValue] = []
        for token in split_references(mount.text("subPathExpr")):
            value = (token,) if isinstance(token, str) else self._look_up(token)
            if not value or any(isinstance(part, SecretValue) for part in value):
                problem = "comes from a Secret" if value else "has no value"
                mount.error("subPathExpr", f"uses {token}, which {problem}", "Give the variable a value under env.")
                return ()
            parts += value
        return joined(tuple(parts))

    def _add_all(self, source: Reader) -> None:
        key = source.one_of(("configMapRef", "secretRef"))
        if not key:
            return
        is_secret = key == "secretRef"
        owner = self._owner(source.child(key, SECRET_ENV if is_secret else CONFIG_MAP_ENV), is_secret=is_secret)
        if owner is not None:
            prefix = source.text("prefix")
            for name in owner.data:
                if name not in owner.binary_keys and _check_name(source, "prefix", prefix + name):
                    self._variables[prefix + name] = self._key_value(owner, name, source)

    def _add(self, variable: Reader) -> None:
        name, text = variable.required_text("name"), variable.text("value")
        if not name or not _check_name(variable, "name", name):
            return
        self._written_values[name] = text
        source = variable.child("valueFrom", ENV_VAR_SOURCE)
        if text and source:
            variable.error("valueFrom", "cannot be combined with value", "Remove one of them.")
        value = self._value_from(source) if source else self._expand(text)
        if value is not None:
            self._variables[name] = value

    def _value_from(self, source: Reader) -> Parts | None:
        """Return None if the variable keeps its earlier value, or stays unset."""
        if source.has("fileKeyRef"):
            return None
        key = source.one_of(tuple(ENV_VAR_SOURCE.supported))
        if key == "fieldRef":
            return self._downward_api.field(source, is_file=False)
        if key == "resourceFieldRef":
            return self._downward_api.resource(source, self._container.text("name"))
        if not key:
            return None
        is_secret = key == "secretKeyRef"
        selector = source.child(key, SECRET_KEY if is_secret else CONFIG_MAP_KEY)
        owner, name = self._owner(selector, is_secret=is_secret), selector.required_text("key")
        if owner is None or not name:
            return None
        if name in owner.data and name not in owner.binary_keys:
            return self._key_value(owner, name, selector)
        if not selector.flag("optional"):
            remedy = "Move it from binaryData to data." if name in owner.data else suggestion(name, owner.data)
            selector.error("key", f'names "{name}", which is not in the data of {owner.kind}/{owner.name}', remedy)
        return None

    def _owner(self, reference: Reader, *, is_secret: bool) -> KeyValues | None:
        look_up = self._sources.secret if is_secret else self._sources.config_map
        return look_up(reference, "name", optional=reference.flag("optional"))

    def _key_value(self, owner: KeyValues, key: str, reference: Reader) -> Parts:
        content = owner.data[key]
        if b"\0" in content:
            predicate = f"puts the key {key} of {owner.kind}/{owner.name} into a variable, but it contains a NUL byte"
            reference.error("", predicate, "Mount it as a file instead.")
        if not content:
            return ()
        if owner.kind == "Secret":
            return (SecretValue(self._sources.payload(owner, key).source),)
        return (content.decode(errors="replace"),)

    def _expand(self, text: str) -> Parts:
        if "$" not in text:
            return (text,) if text else ()
        parts: list[str | Placeholder | SecretValue] = []
        for token in split_references(text):
            value = None if isinstance(token, str) else self._look_up(token)
            parts += (str(token),) if value is None else value
        return joined(tuple(parts))

    def _word(self, text: str) -> _Word:
        """Expand a word of the command line. References remain only where the node has to expand them."""
        word: _Word = []
        for token in split_references(text):
            value = None if isinstance(token, str) else self._look_up(token)
            literal = str(token) if value is None else literal_text(value)
            word.append(token if literal is None else literal)
        return word

    def _look_up(self, reference: Reference) -> Parts | None:
        if reference.name in self._variables:
            return self._charge_size(self._variables[reference.name])
        return (self._service_variables[reference.name],) if reference.name in self._service_variables else None

    def _charge_size(self, value: Parts) -> Parts:
        """Count the value against the size limit, because nested references can grow exponentially."""
        if self._substituted_characters > MAX_SERVICE_BYTES:
            return ()
        self._substituted_characters += sum(len(part) if isinstance(part, str) else 16 for part in value)
        if self._substituted_characters > MAX_SERVICE_BYTES:
            predicate = f"expands to more than {MAX_SERVICE_BYTES:,} characters"
            self._container.error("env", predicate, "Mount long values from a ConfigMap as files.")
        return value

    def _entries(self, *, expands: bool) -> dict[str, Value]:
        """Return `environment`. Nodes define secret variables first, so that every other value can refer to them."""
        secrets = {
            name: parts[0]
            for name, parts in self._variables.items()
            if len(parts) == 1 and isinstance(parts[0], SecretValue)
        }
        names = {secret: name for name, secret in reversed(secrets.items()) if ")" not in name}
        entries: dict[str, Value] = {name: {"secret": secret.source} for name, secret in secrets.items()}

        def variable_of(secret: SecretValue) -> str:
            if secret not in names:
                name = f"{HELPER_PREFIX}{len(names)}"
                while name in self._variables:
                    name += "_"
                names[secret], entries[name] = name, {"secret": secret.source}
            return names[secret]

        for name, parts in self._variables.items():
            if name not in secrets:
                entries[name] = template_text(parts, variable_of if expands else None)
        return entries


def _word_token(token: str | Reference, *, expands: bool) -> str:
    return escape_references(token) if expands and isinstance(token, str) else str(token)


def _check_name(reader: Reader, key: str, name: str) -> bool:
    is_valid = name.isascii() and name.isprintable() and "=" not in name and "{{" not in name
    if not is_valid:
        reader.error(key, f"gives the invalid variable name {name[:60]!r}", "Use letters, digits and underscores.")
    return is_valid
