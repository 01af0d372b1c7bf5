"""Load a node's `config.toml`, and fall back to the last valid settings if it has errors.

A machine whose file has an error cannot become a node. An existing node logs the errors and continues with the settings
last in force, or with the file's valid keys if there are none yet. A typo, or a key that release 7de8cba ignored, must
not take its containers down (docs/decisions/072-mistakes-in-settings.md).
"""

import argparse
import json
import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from pyswarm.proto.codec.node_settings.read import Reading, complete, read_given, read_text
from pyswarm.proto.codec.node_settings.record import NodeSettings
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.log import configure, get_logger
from pyswarm.proto.paths import NodePaths

log = get_logger(__name__)

REMEDY = "Correct the file, then restart pyswarmd: `pyswarmd --validate` checks it."


def begin_with_settings(paths: NodePaths, *, component: str) -> NodeSettings:
    """Return the settings for a starting daemon, configure logging from them, and log the file's errors."""
    written = _written(paths.config_file)
    kept = _kept(paths.settings_in_force)
    reading = _chosen(written, kept)
    configure(component=component, level=reading.settings.log_level)
    for mistake in written.mistakes:
        log.error("config.toml has a mistake", file=paths.config_file, mistake=mistake, remedy=REMEDY)
    if kept is None or reading.given != kept.given:
        _keep(paths.settings_in_force, reading)
    return reading.settings


def settings_to_begin_with(paths: NodePaths) -> NodeSettings:
    """Return the same settings as `load_startup_settings`, without logging or writing anything."""
    return _chosen(_written(paths.config_file), _kept(paths.settings_in_force)).settings


def _chosen(written: Reading, kept: Reading | None) -> Reading:
    return written if not written.mistakes or kept is None else kept


def check_settings(paths: NodePaths) -> None:
    """Raise InvalidArgument that names the file and all its mistakes."""
    if mistakes := _written(paths.config_file).mistakes:
        raise InvalidArgument(f"{paths.config_file}: " + "\n".join(mistakes), remedy="Correct the file and try again.")


@dataclass(frozen=True)
class InForce:
    """`settings` are by key, as written in the file. `warnings` report where the file differs from them."""

    settings: dict[str, object]
    warnings: tuple[str, ...] = ()


def settings_in_force(paths: NodePaths) -> InForce:
    """Return what this node's daemons were last started with."""
    written, kept = _written(paths.config_file), _kept(paths.settings_in_force)
    in_force = written if kept is None else kept
    if written.mistakes:
        wrong = (f"{paths.config_file}: {mistake}" for mistake in written.mistakes)
        told: tuple[str, ...] = (*wrong, f"Until it is right, this node keeps the settings shown here. {REMEDY}")
    elif written.settings != in_force.settings:
        told = (f"{paths.config_file} has changed: restart pyswarmd to have it in force.",)
    else:
        told = ()
    return InForce(complete(in_force.given), told)


def _written(file: Path) -> Reading:
    try:
        return read_text(file.read_bytes())
    except FileNotFoundError:
        return read_given({})
    except OSError as error:
        reading = read_given({})
        return Reading(reading.settings, reading.given, (f"it cannot be read: {error.strerror}",))


def _kept(file: Path) -> Reading | None:
    """Return the settings last in force; None if no daemon of this version has run, or the file is damaged."""
    try:
        reading = read_given(json.loads(file.read_bytes()))
    except (OSError, ValueError, AttributeError):
        return None
    return reading


def _keep(file: Path, reading: Reading) -> None:
    """Save the settings in force for the next start. A failure is only logged."""
    aside = file.with_suffix(f".{os.getpid()}")
    try:
        file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with aside.open("w") as output:
            json.dump(dict(reading.given), output, indent=1)
            output.flush()
            os.fsync(output.fileno())
        aside.rename(file)
    except OSError as error:
        with suppress(OSError):
            aside.unlink()
        log.warning("failed to save the config.toml settings in force", file=file, reason=error)


def main() -> None:
    """Validate the file; `pyswarmd --validate` runs this."""
    parser = argparse.ArgumentParser(description="check config.toml")
    parser.add_argument("--root", default=None, help="where state and sockets live (PYSWARM_ROOT, /)")
    paths = NodePaths.from_environment(parser.parse_args().root)
    try:
        check_settings(paths)
    except InvalidArgument as error:
        sys.exit(str(error))
    print(f"{paths.config_file} is right" if paths.config_file.exists() else f"{paths.config_file} does not exist")


if __name__ == "__main__":
    main()
