"""Validate secrets, configs and references to them (pure). The limits are Swarm's (api/validation/secrets.go)."""

import posixpath
import re
from collections.abc import Iterator
from typing import Final

from pyswarm.common.problems import raise_if_any
from pyswarm.common.template.payload_template import TEMPLATE_DRIVER, template_problems
from pyswarm.common.values.signals import is_signal
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.spec import ConfigReference, ConfigSpec, ContainerSpec, FileTarget, SecretReference, SecretSpec

SECRET_BYTES_MAX: Final = 500 * 1024 - 1
CONFIG_BYTES_MAX: Final = 1000 * 1024 - 1
BYTES_MAX: Final = {"secret": SECRET_BYTES_MAX, "config": CONFIG_BYTES_MAX}
_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_.-]*[a-zA-Z0-9])?")
_NAME_CHARACTERS_MAX: Final = 64


def validate_payload(spec: SecretSpec | ConfigSpec) -> None:
    """Raise InvalidArgument that lists all problems of a new secret or config."""
    kind = "secret" if isinstance(spec, SecretSpec) else "config"
    raise_if_any(f"{kind} {spec.name or '(without a name)'}", _problems(kind, spec))


def _problems(kind: str, spec: SecretSpec | ConfigSpec) -> Iterator[Problem]:
    if len(spec.name) > _NAME_CHARACTERS_MAX or not _NAME.fullmatch(spec.name):
        yield Problem(
            f"invalid {kind} name {spec.name[:80]!r}",
            "Use up to 64 letters, digits, and -_. between them.",
        )
    if len(spec.data) > BYTES_MAX[kind]:
        yield Problem(
            f"it is too large: {len(spec.data):,} bytes",
            f"A {kind} has at most {BYTES_MAX[kind]:,} bytes: put large data in an image.",
        )
    if isinstance(spec, SecretSpec) and not spec.data:
        yield Problem("it is empty", "Provide its content: a file, or - for standard input.")
    if spec.template_driver == TEMPLATE_DRIVER:
        yield from template_problems(spec.data)
    elif spec.template_driver:
        yield Problem(f"the template driver {spec.template_driver!r} is unknown", f"Use {TEMPLATE_DRIVER}.")


def reference_problems(reference: SecretReference | ConfigReference) -> Iterator[Problem]:
    """Yield the problems of a reference to a secret or config. Whether that object exists is not checked."""
    if isinstance(reference, SecretReference):
        kind, name, id = "secret", reference.secret_name, reference.secret_id
    else:
        kind, name, id = "config", reference.config_name, reference.config_id
    if not name and not id:
        yield Problem(f"a {kind} reference has no name", f"Name the {kind}.")
    if reference.file.in_place and posixpath.dirname(reference.path) == "/":
        yield Problem(
            f"{kind} {name or id} cannot be replaced in place at {reference.path}, in the container's root directory",
            "Give it a target in a directory that holds only secrets and configs: target=/etc/site/site.conf.",
        )
    yield from _file_problems(f"{kind} {name or id}", reference.file)


def variable_problems(spec: ContainerSpec) -> Iterator[Problem]:
    """Yield what is wrong with the secrets that a container gets as environment variables."""
    references = [secret for secret in spec.secrets if secret.variable]
    names = {entry.partition("=")[0] for entry in spec.env} if references else set()
    for secret in references:
        variable = secret.variable
        if "=" in variable or not variable.isprintable():
            yield Problem(f"invalid variable name {variable[:80]!r}", "Use printable characters other than =.")
        elif variable in names:
            yield Problem(
                f"the variable {variable} comes from a secret and is also set otherwise", "Set each variable once."
            )
        names.add(variable)
        if secret.file != FileTarget():
            yield Problem(
                f"the secret in the variable {variable} has the settings of a file",
                "Remove its target, owner, mode and in-place replacement, or use the secret a second time as a file.",
            )


def _file_problems(what: str, file: FileTarget) -> Iterator[Problem]:
    if ".." in file.name.split("/") or file.name.endswith("/") or "\0" in file.name:
        yield Problem(f"{what} has an invalid target {file.name!r}", "Give a file name, or an absolute path without ..")
    for field, number in (("uid", file.uid), ("gid", file.gid)):
        if whole_number(number, maximum=2**32 - 2) is None:
            yield Problem(
                f"{what} has an invalid {field} {number!r}", "Give a numeric ID: user and group names are not resolved."
            )
    if file.signal and not file.in_place:
        yield Problem(
            f"{what} has the signal {file.signal}, but is not replaced in place",
            "Enable in-place replacement, or remove the signal.",
        )
    if file.signal and not is_signal(file.signal):
        yield Problem(
            f"{what} has the unknown signal {file.signal!r}", "Name a signal, such as SIGHUP, or give its number."
        )
    if not 0 <= file.mode <= 0o7777:
        yield Problem(f"{what} has an invalid mode {file.mode:o}", "Give an octal mode such as 0444.")
