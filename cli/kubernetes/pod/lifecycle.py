"""Translate a container's `lifecycle`: the pre-stop hook and the stop signal."""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value
from pyswarm.cli.kubernetes.pod.probes import HttpRequest, ProbeScope, exec_command, http_request
from pyswarm.cli.kubernetes.reader import Reader

LIFECYCLE = Fields(
    "Lifecycle",
    supported={"preStop": "see LifecycleHandler", "stopSignal": "`stop_signal`"},
    refused={"postStart": "Run it from the container's command, or in an init container."},
)
HANDLER = Fields(
    "LifecycleHandler",
    supported={
        "exec": "`pre_stop`",
        "sleep": "`drain_delay`, before the grace period",
        "httpGet": "`pre_stop` with the image's `curl` or `wget`, and a warning",
    },
    warned={"tcpSocket": "Kubernetes does not run such a hook either"},
)
SLEEP = Fields("SleepAction", supported={"seconds": "the delay, at most the grace period"})


@dataclass(frozen=True)
class Lifecycle:
    """A `sleep` hook becomes the drain delay instead of a command, because the image may have no sleep program."""

    keys: Mapping[str, Value]
    sleep_seconds: int = 0


def read_lifecycle(container: Reader, scope: ProbeScope) -> Lifecycle:
    lifecycle = container.child("lifecycle", LIFECYCLE)
    hook = lifecycle.child("preStop", HANDLER)
    kind = hook.one_of((*HANDLER.supported, *HANDLER.warned)) if hook else ""
    command: tuple[str, ...] = ()
    if kind == "exec":
        command = exec_command(hook.child(kind))
    elif kind == "httpGet":
        command = _request_command(http_request(hook.child(kind), scope))
        hook.warn(kind, "is sent from inside the container, so the image needs /bin/sh and curl or wget")
    keys: dict[str, Value] = {
        "pre_stop": [{"command": command}] if command else None,
        "stop_signal": lifecycle.text("stopSignal") or None,
    }
    return Lifecycle(keys, hook.child("sleep", SLEEP).integer("seconds"))


def _request_command(request: HttpRequest) -> tuple[str, ...]:
    """Build a curl or wget command. Both accept `--header`; like the kubelet, neither verifies the certificate."""
    headers = [word for header in request.headers for word in ("--header", header)]
    arguments = shlex.join([*headers, f"{request.scheme.lower()}://127.0.0.1:{request.target}"])
    curl = f"curl --silent --insecure --globoff --noproxy '*' --output /dev/null {arguments}"
    wget = f"wget -q {'--no-check-certificate ' * (request.scheme == 'HTTPS')}-O /dev/null {arguments}"
    return "/bin/sh", "-c", f"if command -v curl >/dev/null; then exec {curl}; else exec {wget}; fi"
