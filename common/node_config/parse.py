"""Parse `config.toml` strictly, and report every error with its correction.

Pure. common/node/settings_file.py decides what a daemon does with a file that has errors.
"""

import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import webencodings

from pyswarm.common.node_config.docker_checks import ExplainedError, log_option_errors
from pyswarm.common.node_config.schema import KEYS, Key, NodeSettings

_SECTIONS = frozenset(key.info.section for key in KEYS.values()) - {""}
_LOG_KEYS = ("log-driver", "log-opts")

RawValues = Mapping[str, object]
"""Settings by name, as they are written in the file."""


@dataclass(frozen=True)
class ParsedConfig:
    """`raw_values` holds the file's valid keys, and `settings` the record built from them."""

    settings: NodeSettings
    raw_values: RawValues
    errors: tuple[str, ...] = ()


def read_text(content: bytes) -> ParsedConfig:
    text = ""
    try:
        text = _decoded(content)
        document = tomllib.loads(text)
    except RecursionError:
        return ParsedConfig(settings_of({}), {}, ("invalid TOML: brackets are nested too deeply",))
    except ValueError as error:
        return ParsedConfig(settings_of({}), {}, (f"invalid TOML: {error}{_error_line(error, text)}",))
    return validate_config_values(dict(_settings_in(document)))


def validate_config_values(raw: RawValues) -> ParsedConfig:
    """Validate settings by name. Invalid ones are treated as unset."""
    valid, errors = {}, []
    for name, value in raw.items():
        key = KEYS.get(name)
        if key is None:
            errors.append(_unknown_setting_error(name))
        elif (error := _value_error(key, value)) is not None:
            errors.append(error)
        else:
            valid[name] = value
    settings = settings_of(valid)
    if settings.heartbeat_seconds * 3 >= settings.election_seconds[0]:
        errors.append(
            f"raft.heartbeat-seconds {settings.heartbeat_seconds:g} is too long for raft.election-seconds "
            f"{list(settings.election_seconds)}: the minimum election timeout must be more than three heartbeats"
        )
        valid = {name: value for name, value in valid.items() if not name.startswith("raft.")}
        settings = settings_of(valid)
    # The driver and its options are valid only together. If either is invalid alone, that is the error to report.
    is_rejected = any(name in raw and name not in valid for name in _LOG_KEYS)
    log_errors = [] if is_rejected else log_option_errors(settings.log_driver, settings.log_opts)
    if is_rejected or log_errors:
        errors += log_errors
        valid = {name: value for name, value in valid.items() if name not in _LOG_KEYS}
        settings = settings_of(valid)
    return ParsedConfig(settings, valid, tuple(errors))


def settings_of(raw_values: RawValues) -> NodeSettings:
    """Build `NodeSettings` from valid values, with defaults for missing keys."""
    values: dict[str, Any] = {
        key.field: key.info.read(raw_values.get(name, key.info.default)) for name, key in KEYS.items()
    }
    return NodeSettings(**values)


DEFAULT_SETTINGS = settings_of({})


def complete(raw_values: RawValues) -> dict[str, object]:
    """Return every setting by name, with defaults for those not given."""
    return {name: raw_values.get(name, key.info.default) for name, key in KEYS.items()}


def _error_line(error: ValueError, text: str) -> str:
    """Return the line that an error names by number; showing it makes typographic quotes easier to spot.

    A line that may hold a secret is not shown, because errors are logged.
    """
    match = re.search(r"at line (\d+)", str(error))
    if match is None:
        return ""
    line = text.split("\n")[int(match[1]) - 1].strip()
    return "" if "token" in line else f" in `{line}`"


def as_toml(value: object) -> str:
    """Return a setting's value in TOML syntax, which equals JSON except for tables."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_toml_key(name)} = {as_toml(item)}" for name, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(as_toml, value)) + "]"
    return json.dumps(value, default=str, ensure_ascii=False)


def _toml_key(name: str) -> str:
    return name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else as_toml(name)


def _decoded(content: bytes) -> str:
    """Normalize the text for TOML.

    Windows editors write other line endings, a BOM or UTF-16, and text copied from web pages has no-break spaces.
    """
    text, _ = webencodings.decode(content, "utf-8", errors="strict")
    return text.replace("\r\n", "\n").replace("\r", "\n").replace("\N{NO-BREAK SPACE}", " ")


def _settings_in(document: Mapping[str, Any]) -> Iterator[tuple[str, object]]:
    for name, value in document.items():
        if name in KEYS or not isinstance(value, dict):
            yield name, value
        elif value:
            yield from ((f"{name}.{item}", content) for item, content in value.items())
        elif name not in _SECTIONS:
            yield name, value


def _value_error(key: Key, value: object) -> str | None:
    try:
        key.info.read(value)
    except ExplainedError as error:
        return f"{key.name}: {error}"
    except ValueError:
        return f"{key.name} cannot be {as_toml(value)}: expected {key.info.allowed}"
    return None


def _unknown_setting_error(name: str) -> str:
    if name in _SECTIONS:
        return f"{name} is a section: write [{name}], and its settings below"
    section, _, last = name.rpartition(".")
    by_short_name = {key.rpartition(".")[2]: key for key in KEYS}
    # Imported lazily: every daemon reads settings, and unknown ones are rare.
    from difflib import get_close_matches

    similar = get_close_matches(last.lower().replace("_", "-"), by_short_name, n=1)
    if not similar:
        return f"unknown setting {name}"
    suggestion = by_short_name[similar[0]]
    right_section = suggestion.rpartition(".")[0]
    if similar[0] != last or right_section == section:
        return f"unknown setting {name}: did you mean {suggestion}?"
    where = f"below [{right_section}]" if right_section else f"above [{section}] and every other section"
    return f"unknown setting {name}: write {last} {where}"
