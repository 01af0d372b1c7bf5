"""Hide environment values that appear in a container's commands, and the headers of its pre-stop hook (pure).

A manifest's `$(NAME)` and a stack file's `${NAME}` are substituted before the spec is stored, and nothing marks the
result. So the values are searched for, which also covers the specs that earlier releases stored.
"""

import re
from collections.abc import Collection, Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.template.placeholders import LITERAL_BRACES
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig

SHORT_VALUE_CHARACTERS: Final = 3
"""A value such as `1` occurs in unrelated text, so it matches only as a whole word."""

SEARCH_STEPS_MAX: Final = 2_000_000
"""The limit on (number of values * characters to search). Above it, the commands are hidden completely."""

_HEADER: Final = re.compile(r"""--header '([^:\s]*+):[^']*+(?:'"'"'[^']*+)*'""")
"""Matches a header of a translated `preStop.httpGet` (cli/kubernetes/pod/lifecycle.py), as quoted by `shlex`."""

_TOKEN: Final = re.compile(r"\S+")
_OPTION_NAME: Final = re.compile(r"[\w.-]++=")
_WORD_CHARACTER: Final = re.compile(r"[\w.]")


def without_substituted_values(container: ContainerSpec, placeholder: str) -> ContainerSpec:
    """Replace environment values in the command, arguments, probes, hook and subpaths. `env` itself is unchanged."""
    hook_variables = (entry for item in container.post_start for entry in item.env)
    raw_values = {entry.partition("=")[2] for entry in (*container.env, *hook_variables)}
    # Nodes expand templates in variables but not in commands, so braces are only escaped in variables.
    values = (raw_values | {value.replace(LITERAL_BRACES, "{{") for value in raw_values}) - {""}
    hook = tuple(_HEADER.sub(lambda m: f"--header '{m[1]}: {placeholder}'", word) for word in container.pre_stop)
    texts = (*container.command, *container.args, *container.healthcheck.test, *container.readiness.test, *hook)
    texts += tuple(word for item in container.post_start for word in item.command)
    characters = sum(len(text) + 1 for text in (*texts, *(mount.subpath for mount in container.mounts)))
    is_searchable = len(values) * characters <= SEARCH_STEPS_MAX

    def hide(*words: str) -> tuple[str, ...]:
        return tuple(_redact(word, values, placeholder) if is_searchable else word and placeholder for word in words)

    def hide_probe(probe: HealthConfig) -> HealthConfig:
        is_command = probe.test[:1] in (("CMD",), ("CMD-SHELL",))
        return replace(probe, test=(probe.test[0], *hide(*probe.test[1:]))) if is_command else probe

    return replace(
        container,
        command=hide(*container.command),
        args=hide(*container.args),
        pre_stop=hide(*hook),
        post_start=tuple(replace(item, command=hide(*item.command)) for item in container.post_start),
        healthcheck=hide_probe(container.healthcheck),
        readiness=hide_probe(container.readiness),
        mounts=tuple(replace(mount, subpath=hide(mount.subpath)[0]) for mount in container.mounts),
    )


def _redact(word: str, values: Collection[str], placeholder: str) -> str:
    """Hide each word that contains a value, except a leading `NAME=`. Hiding only the value would help to guess it."""
    spans = [span for value in values if value in word for span in _occurrences(word, value)]
    if not spans:
        return word
    is_hidden = bytearray(len(word))
    for start, end in spans:
        is_hidden[start:end] = b"\1" * (end - start)
    for token in _TOKEN.finditer(word):
        if (first := is_hidden.find(1, token.start(), token.end())) >= 0:
            name = _OPTION_NAME.match(word, token.start(), first)
            start = token.start() if name is None else name.end()
            is_hidden[start : token.end()] = b"\1" * (token.end() - start)
    runs = re.finditer(b"\0+|\1+", is_hidden)
    return "".join(placeholder if is_hidden[run.start()] else word[run.start() : run.end()] for run in runs)


def _occurrences(word: str, value: str) -> Iterator[tuple[int, int]]:
    start = word.find(value)
    while start >= 0:
        end = start + len(value)
        neighbours = word[max(0, start - 1) : start] + word[end : end + 1]
        is_match = len(value) > SHORT_VALUE_CHARACTERS or not _WORD_CHARACTER.search(neighbours)
        if is_match:
            yield start, end
        start = word.find(value, end if is_match else start + 1)
