"""Build progress in the format of Docker's classic builder, and the config that `commit` carries into an image."""

import codecs
from collections.abc import Iterator
from typing import Any

from pyswarm.common.docker_api.error_messages import failed_run_message
from pyswarm.common.docker_api.json_object import JsonObject, parse_json
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import local_pb2, types_pb2

_Update = pb.BuildProgress


def short(digest: str) -> str:
    return digest.removeprefix("sha256:")[:12]


class ClassicLines:
    """Converts progress updates to the classic builder's messages, for a build that runs one step at a time."""

    def __init__(self) -> None:
        self._instruction = 0
        self._container = ""
        self._pulls: set[int] = set()
        self._decoders = {stream: codecs.getincrementaldecoder("utf-8")("replace") for stream in (False, True)}
        self._keyword = ""
        self._failure: pb.BuildProgress | None = None

    def lines_for(self, update: pb.BuildProgress) -> Iterator[dict[str, Any]]:
        if update.kind == _Update.BEGUN:
            if update.instruction:
                self._instruction, self._keyword = update.step, update.instruction.split(None, 1)[0].upper()
                yield {"stream": f"Step {update.position}/{update.instructions} : {update.instruction}"}
                yield {"stream": "\n"}
            elif update.name.startswith("[internal] load metadata"):
                self._pulls.add(update.step)
        elif update.kind == _Update.STATUS and update.step in self._pulls:
            yield {"status": update.text}
        elif update.container:
            self._container = update.container.removeprefix("build-")[:12]
            yield {"stream": f" ---> Running in {self._container}\n"}
        elif update.kind == _Update.OUTPUT:
            text = self._decoders[update.is_stderr].decode(update.data)
            yield {"stream": f"\x1b[91m{text}\x1b[0m" if update.is_stderr else text}
        elif update.kind == _Update.FAILED:
            self._failure = self._failure or update
        elif update.step == self._instruction and update.kind in (_Update.CACHED, _Update.DONE):
            if update.kind == _Update.CACHED:
                yield {"stream": " ---> Using cache\n"}
            if self._container:
                yield {"stream": f" ---> Removed intermediate container {self._container}\n"}
                self._container = ""
            yield {"stream": f" ---> {short(update.text)}\n"}

    def error_line(self, error: SwarmError) -> dict[str, Any]:
        """Return the last line of a failed build. The `docker` command exits with its `code`."""
        failure, message = self._failure or _Update(), str(error)
        if failure.exit_code:
            message = f"{failed_run_message(failure.command, failure.exit_code)}\n{message}"
        elif failure.step == self._instruction and self._keyword in ("COPY", "ADD"):
            message = f"{self._keyword} failed: {message}"
        code = {"code": failure.exit_code} if failure.exit_code else {}
        return {"errorDetail": {**code, "message": message}, "error": message}


def committed_config(standalone: local_pb2.StandaloneSpec) -> dict[str, Any]:
    """Return the parts of an image's config that come from a standalone container's spec, which only the worker has."""
    spec, health = standalone.container_spec, standalone.container_spec.healthcheck
    ports = [*standalone.exposed_ports, *(f"{item.target_port}/{item.protocol or 'tcp'}" for item in standalone.ports)]
    times = {
        "Interval": health.interval_seconds,
        "Timeout": health.timeout_seconds,
        "StartPeriod": health.start_period_seconds,
        "StartInterval": health.start_interval_seconds,
    }
    check = {"Test": list(health.test), "Retries": health.retries} | {k: round(v * 1e9) for k, v in times.items()}
    body = JsonObject(parse_json(standalone.as_sent) if standalone.as_sent else None)
    return {
        "Shell": body.value("Shell"),
        "OnBuild": body.value("OnBuild"),
        "ExposedPorts": {port: {} for port in ports},
        "Volumes": {item.target: {} for item in spec.mounts if item.type == types_pb2.VOLUME and not item.source},
        "Healthcheck": {name: value for name, value in check.items() if value} if health.test else None,
    }
