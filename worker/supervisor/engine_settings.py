"""One-shot command: send the Docker API settings in `config.toml` to pyswarmd, which must not import the parser."""

from dataclasses import fields
from typing import Any

from pyswarm.common.daemon import one_shot
from pyswarm.common.daemon.engine_sockets import EngineSettings
from pyswarm.common.node.settings_file import peek_startup_settings
from pyswarm.proto.paths import NodePaths


def read_engine_settings(paths: NodePaths, _: dict[str, Any]) -> dict[str, Any]:
    settings = peek_startup_settings(paths)
    section = (field.name for field in fields(EngineSettings) if field.name != "log_level")
    return {"log_level": settings.log_level, **{name: getattr(settings, f"docker_api_{name}") for name in section}}


if __name__ == "__main__":
    one_shot.run(read_engine_settings, description="print the Docker API settings in config.toml")
