"""One-shot command: report the Docker API settings in `config.toml` to pyswarmd, which may not import the parser."""

from dataclasses import fields
from typing import Any

from pyswarm.proto import one_shot
from pyswarm.proto.engine_sockets import EngineSettings
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.settings_file import settings_to_begin_with


def told(paths: NodePaths, _: dict[str, Any]) -> dict[str, Any]:
    settings = settings_to_begin_with(paths)
    section = (each.name for each in fields(EngineSettings) if each.name != "log_level")
    return {"log_level": settings.log_level, **{name: getattr(settings, f"docker_api_{name}") for name in section}}


if __name__ == "__main__":
    one_shot.run(told, description="the settings of Docker's API")
