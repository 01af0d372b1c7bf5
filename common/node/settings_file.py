"""Load a node's `config.toml`, and fall back to the last valid settings if it has errors.

A machine whose file has an error cannot become a node. An existing node logs the errors and continues with its last
settings, or with the file's valid keys if it has none yet. A typo must not take its containers down
(docs/contributing/decisions/mistakes-in-settings.md).
"""

import json
import os
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from pyswarm.common import set_up_process
from pyswarm.common.atomic_file import Sync, open_atomic
from pyswarm.common.daemon.arguments import read_arguments
from pyswarm.common.log import configure, get_logger
from pyswarm.common.node.data_root import data_root_error
from pyswarm.common.node_config.parse import ParsedConfig, complete, read_text, validate_config_values
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)

REMEDY = "Correct the file, then restart pyswarmd: `pyswarmd --validate` checks it."


def load_startup_settings(paths: NodePaths, *, component: str) -> NodeSettings:
    """Return the settings for a starting daemon, configure logging from them, and log the file's errors."""
    parsed = _read_config(paths)
    saved = _read_saved(paths.settings_in_force)
    config = _choose(paths, parsed, saved)
    configure(component=component, level=config.settings.log_level)
    for error in parsed.errors:
        log.error("invalid config.toml", file=paths.config_file, mistake=error, remedy=REMEDY)
    if saved is None or config.raw_values != saved.raw_values:
        _save(paths.settings_in_force, config)
    return config.settings


def peek_startup_settings(paths: NodePaths) -> NodeSettings:
    """Return the same settings as `load_startup_settings`, without logging or writing anything."""
    return _choose(paths, _read_config(paths), _read_saved(paths.settings_in_force)).settings


def _choose(paths: NodePaths, parsed: ParsedConfig, saved: ParsedConfig | None) -> ParsedConfig:
    # The saved data root may no longer be usable: the node may have stored data elsewhere since it was saved.
    return _with_usable_data_root(paths, saved or parsed) if parsed.errors else parsed


def check_settings(paths: NodePaths) -> None:
    """Raise InvalidArgument if the file has errors, and list all of them."""
    if errors := _read_config(paths).errors:
        raise InvalidArgument(f"{paths.config_file}: " + "\n".join(errors), remedy="Correct the file and try again.")


@dataclass(frozen=True)
class EffectiveSettings:
    """The settings in use, keyed as in the file. `warnings` report where the file differs from them."""

    settings: dict[str, object]
    warnings: tuple[str, ...] = ()


def effective_settings(paths: NodePaths, read: Callable[[Path], bytes] = Path.read_bytes) -> EffectiveSettings:
    """Return the settings that this node's daemons were last started with."""
    parsed, saved = _read_config(paths, read), _read_saved(paths.settings_in_force, read)
    effective = parsed if saved is None else saved
    warnings = [f"{paths.config_file}: {error}" for error in parsed.errors]
    if parsed.errors:
        warnings.append(f"Until the file is valid, this node keeps the settings shown here. {REMEDY}")
    elif parsed.settings != effective.settings:
        warnings.append(f"{paths.config_file} has changed: restart pyswarmd to apply it.")
    return EffectiveSettings(complete(effective.raw_values), tuple(warnings))


def _read_config(paths: NodePaths, read: Callable[[Path], bytes] = Path.read_bytes) -> ParsedConfig:
    """Return the file's settings. A data root that this node cannot switch to is reported as an error in the file."""
    config = _parse_file(paths.config_file, read)
    # If an invalid file has no data root, that may be a consequence of its errors.
    if config.errors and "data-root" not in config.raw_values:
        return config
    return _with_usable_data_root(paths, config)


def _with_usable_data_root(paths: NodePaths, config: ParsedConfig) -> ParsedConfig:
    if not (error := data_root_error(paths, config.settings.data_root)):
        return config
    current = {"data-root": str(paths.data_root)} if paths.data_root != paths.runtime else {}
    rest = validate_config_values(
        {name: value for name, value in config.raw_values.items() if name != "data-root"} | current
    )
    return ParsedConfig(rest.settings, rest.raw_values, (*config.errors, f"data-root: {error}"))


def _parse_file(file: Path, read: Callable[[Path], bytes]) -> ParsedConfig:
    try:
        return read_text(read(file))
    except FileNotFoundError:
        return validate_config_values({})
    except OSError as error:
        config = validate_config_values({})
        return ParsedConfig(config.settings, config.raw_values, (f"failed to read the file: {error.strerror}",))


def _read_saved(file: Path, read: Callable[[Path], bytes] = Path.read_bytes) -> ParsedConfig | None:
    """Return the last effective settings; None if no daemon of this version has run, or the file is damaged."""
    try:
        return validate_config_values(json.loads(read(file)))
    except (OSError, ValueError, AttributeError):
        return None


def _save(file: Path, config: ParsedConfig) -> None:
    """Save the effective settings for the next start. A failure is only logged."""
    temporary = file.with_suffix(f".{os.getpid()}")  # several daemons may start at once
    try:
        file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with open_atomic(file, sync=Sync.CONTENT, mode=0o600, temporary=temporary) as output:
            output.write(json.dumps(dict(config.raw_values), indent=1).encode())
    except OSError as error:
        log.warning("failed to save the effective config.toml settings", file=file, reason=error)


def main() -> None:
    """Validate the file; `pyswarmd --validate` runs this."""
    paths = NodePaths.from_environment(read_arguments("pyswarmd --validate", "check config.toml").root)
    try:
        check_settings(paths)
    except InvalidArgument as error:
        sys.exit(str(error))
    print(f"{paths.config_file} is valid" if paths.config_file.exists() else f"{paths.config_file} does not exist")


if __name__ == "__main__":
    set_up_process()
    main()
