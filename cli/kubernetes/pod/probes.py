"""Translate a container's liveness, readiness and startup probes into `healthcheck` and `readiness`.

A probe's initial delay becomes the start period. The container is probed during it, so it is ready as soon as its
probes pass, but failures do not count before the delay is over.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import quote

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value, seconds
from pyswarm.cli.kubernetes.pod.environment import Environment
from pyswarm.cli.kubernetes.pod_interface import ContainerPort
from pyswarm.cli.kubernetes.reader import INT32_MAX, Reader, suggestion
from pyswarm.common.values.ports import PORT_MAX

PROBES = ("livenessProbe", "readinessProbe", "startupProbe")

_ACTIONS = ("exec", "httpGet", "tcpSocket", "grpc")
_LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "0.0.0.0")
_URL_PUNCTUATION = "!$%&'()*+,/:;=?@[]"
_DAY_SECONDS = 24 * 3600
_PORT = "a number, or the name of one of the container's ports"
_HOST = "only the loopback address, with `hostNetwork`"

PROBE = Fields(
    "Probe",
    supported={
        "exec": "`test: [CMD, ...]`",
        "httpGet": "`test: [HTTP, PORT/PATH]` or `HTTPS`",
        "tcpSocket": "`test: [TCP, PORT]`",
        "grpc": "`test: [GRPC, PORT/SERVICE]`",
        "initialDelaySeconds": "`start_period`",
        "periodSeconds": "`interval`; 10 s by default",
        "timeoutSeconds": "`timeout`; 1 s by default",
        "failureThreshold": "`retries`; 3 by default",
    },
    warned={
        "successThreshold": "one successful probe is enough",
        "terminationGracePeriodSeconds": "the pod's grace period applies",
    },
    defaults={"successThreshold": ("0", "1")},
)
EXEC = Fields("ExecAction", supported={"command": "the program and its arguments"})
HTTP_GET = Fields(
    "HTTPGetAction",
    supported={"port": _PORT, "path": "the path", "scheme": "HTTP or HTTPS", "httpHeaders": "`headers`", "host": _HOST},
    refused={"protocol": "Probes use HTTP/1.1: remove it, or use tcpSocket."},
    defaults={"protocol": ("HTTP1",)},
)
HTTP_HEADER = Fields("HTTPHeader", supported={"name": "the header's name", "value": "its value"})
TCP_SOCKET = Fields("TCPSocketAction", supported={"port": _PORT, "host": _HOST})
GRPC = Fields(
    "GRPCAction",
    supported={"port": "the port", "service": "the service in the health request"},
    refused={"mode": "gRPC probes do not use TLS: use tcpSocket or exec."},
    defaults={"mode": ("Plaintext",)},
)


@dataclass(frozen=True)
class ProbeScope:
    """The ports and variables that one container's probes and hooks can refer to."""

    ports: tuple[ContainerPort, ...]
    environment: Environment
    host_network: bool


@dataclass(frozen=True)
class HttpRequest:
    """`target` is PORT/PATH, and each header is `Name: value`."""

    scheme: str
    target: str
    headers: tuple[str, ...]


@dataclass(frozen=True)
class _Probe:
    action: Mapping[str, Value]
    delay_seconds: int
    period_seconds: int
    timeout_seconds: int
    failures: int

    def check(self, *, extra_start_seconds: int) -> dict[str, Value]:
        start_seconds = min(self.delay_seconds + extra_start_seconds, INT32_MAX)
        return {
            **self.action,
            "interval": seconds(self.period_seconds),
            "timeout": seconds(self.timeout_seconds),
            "retries": self.failures,
            "start_period": seconds(start_seconds) if start_seconds else None,
        }

    def startup_check(self) -> dict[str, Value]:
        """Return a check that delays the task's start until it passes, and never fails after that."""
        return {
            **self.check(extra_start_seconds=self.period_seconds * self.failures),
            "interval": seconds(_DAY_SECONDS),
            "retries": INT32_MAX,
            "start_interval": seconds(self.period_seconds),
        }


def probe_keys(container: Reader, scope: ProbeScope) -> dict[str, Value]:
    """Return `healthcheck` and `readiness`."""
    liveness, readiness, startup = (_probe(container.child(key, PROBE), scope) for key in PROBES)
    budget_seconds = 0 if startup is None else startup.delay_seconds + startup.period_seconds * startup.failures
    # Kubernetes ignores the image's HEALTHCHECK.
    keys: dict[str, Value] = {"healthcheck": {"disable": True}}
    if liveness is not None:
        keys["healthcheck"] = liveness.check(extra_start_seconds=budget_seconds)
    elif startup is not None:
        keys["healthcheck"] = startup.startup_check()
        container.warn("startupProbe", "does not restart a container that fails it: that needs a livenessProbe")
    if readiness is not None:
        keys["readiness"] = readiness.check(extra_start_seconds=budget_seconds)
    elif startup is not None and liveness is not None and liveness.action != startup.action:
        keys["readiness"] = startup.startup_check()
    return keys


def http_request(action: Reader, scope: ProbeScope) -> HttpRequest:
    action.check(HTTP_GET)
    _check_host(action, scope)
    path = quote(action.text("path").partition("#")[0].removeprefix("/"), safe=_URL_PUNCTUATION, errors="replace")
    headers = action.children("httpHeaders", HTTP_HEADER)
    return HttpRequest(
        scheme=action.choice("scheme", ("HTTP", "HTTPS"), "HTTP"),
        target=f"{_port(action, scope)}/{path}",
        headers=tuple(f"{header.required_text('name')}: {header.text('value')}" for header in headers),
    )


def exec_command(action: Reader) -> tuple[str, ...]:
    return action.texts("command") if action.check(EXEC).require("command") else ()


def _probe(probe: Reader, scope: ProbeScope) -> _Probe | None:
    kind = probe.one_of(_ACTIONS) if probe else ""
    if not kind:
        return None
    # The API server also replaces an explicit 0 with the default.
    return _Probe(
        action=_action(kind, probe.child(kind), scope),
        delay_seconds=probe.integer("initialDelaySeconds"),
        period_seconds=probe.integer("periodSeconds") or 10,
        timeout_seconds=probe.integer("timeoutSeconds") or 1,
        failures=probe.integer("failureThreshold") or 3,
    )


def _action(kind: str, action: Reader, scope: ProbeScope) -> dict[str, Value]:
    if kind == "exec":
        return {"test": ["CMD", *scope.environment.probe_command(exec_command(action))]}
    if kind == "httpGet":
        request = http_request(action, scope)
        return {"test": [request.scheme, request.target], "headers": request.headers}
    if kind == "tcpSocket":
        _check_host(action.check(TCP_SOCKET), scope)
        return {"test": ["TCP", str(_port(action, scope))]}
    port, service = _port(action.check(GRPC), scope), action.text("service")
    return {"test": ["GRPC", f"{port}/{service}" if service else str(port)]}


def _port(action: Reader, scope: ProbeScope) -> int:
    port = action.integer_or_text("port", minimum=1, maximum=PORT_MAX) if action.require("port") else None
    if not isinstance(port, str):
        return port or 0
    by_name = {item.name: item.port for item in reversed(scope.ports) if item.name}
    if port not in by_name:
        remedy = suggestion(port, by_name) if by_name else "Write the port's number, or name it under ports."
        action.error("port", f'names "{port}", which is not a port of this container', remedy)
    return by_name.get(port, 0)


def _check_host(action: Reader, scope: ProbeScope) -> None:
    """The kubelet connects from the node, so its loopback address reaches only a pod on the host's network."""
    if action.has("host") and not (scope.host_network and action.text("host") in _LOOPBACK_HOSTS):
        remedy = "Only the container's own address can be probed: remove it. Set a virtual host in httpHeaders."
        action.error("host", "is not supported", remedy)
