"""Parse a service's `ContainerSpec` from Docker's JSON. validate.py validates the result."""

from typing import Final

from pyswarm.proto.codec.docker.cluster.reading import Reading
from pyswarm.proto.codec.docker.mount_options import OPTIONS, TYPES, read_mount
from pyswarm.proto.model.confinement import UNCONFINED, Confinement
from pyswarm.proto.model.spec import (
    ConfigReference,
    ContainerSpec,
    FileTarget,
    HealthConfig,
    Mount,
    SecretReference,
    Ulimit,
)
from pyswarm.proto.model.states import MountType

_CONSISTENCIES: Final = dict.fromkeys(("default", "consistent", "cached", "delegated"))
"""They matter where a virtual machine lies between the files and the container."""


def read_container(said: Reading) -> ContainerSpec:
    """Raises InvalidArgument naming the field that is malformed or not supported."""
    said.choice("Isolation", {"default": None}, None)
    names = said.inner("DNSConfig")
    return ContainerSpec(
        image=said.text("Image"),
        labels=said.text_map("Labels"),
        command=said.texts("Command"),
        args=said.texts("Args"),
        hostname=said.text("Hostname"),
        env=said.texts("Env"),
        dir=said.text("Dir"),
        user=said.text("User"),
        groups=said.texts("Groups"),
        init=said.flag("Init"),
        tty=said.flag("TTY"),
        open_stdin=said.flag("OpenStdin"),
        read_only=said.flag("ReadOnly"),
        stop_signal=said.text("StopSignal"),
        stop_grace_period_seconds=said.seconds("StopGracePeriod", ContainerSpec().stop_grace_period_seconds),
        mounts=tuple(map(_mount, said.each("Mounts"))),
        secrets=tuple(
            SecretReference(each.text("SecretID"), each.text("SecretName"), _file(each))
            for each in said.each("Secrets")
        ),
        configs=tuple(
            ConfigReference(each.text("ConfigID"), each.text("ConfigName"), _file(each))
            for each in said.each("Configs")
        ),
        healthcheck=_health(said.inner("Healthcheck")),
        extra_hosts=tuple(host for line in said.texts("Hosts") for host in _hosts(line)),
        dns_servers=names.texts("Nameservers"),
        dns_search=names.texts("Search"),
        dns_options=names.texts("Options"),
        sysctls=said.text_map("Sysctls"),
        capability_add=said.texts("CapabilityAdd"),
        capability_drop=said.texts("CapabilityDrop"),
        ulimits=tuple(Ulimit(u.text("Name"), u.whole("Soft"), u.whole("Hard")) for u in said.each("Ulimits")),
        oom_score_adj=said.whole("OomScoreAdj"),
        confinement=_confinement(said.inner("Privileges")),
    )


def _hosts(line: str) -> list[str]:
    """Docker has lines of /etc/hosts here. One without a name is handed on as it is, to be refused."""
    address, *names = line.split() or [""]
    return [f"{name}:{address}" for name in names] or [line]


def _health(said: Reading) -> HealthConfig:
    return HealthConfig(
        test=said.texts("Test"),
        interval_seconds=said.seconds("Interval"),
        timeout_seconds=said.seconds("Timeout"),
        retries=said.whole("Retries"),
        start_period_seconds=said.seconds("StartPeriod"),
        start_interval_seconds=said.seconds("StartInterval"),
    )


def _file(reference: Reading) -> FileTarget:
    if "Runtime" in reference:
        raise reference.refused("Runtime", "That is for credential specs of Windows: give a File.")
    said = reference.inner("File")
    return FileTarget(
        said.text("Name"), said.text("UID") or "0", said.text("GID") or "0", said.whole_or("Mode", FileTarget().mode)
    )


def _confinement(said: Reading) -> Confinement | None:
    credentials, context, seccomp = said.inner("CredentialSpec"), said.inner("SELinuxContext"), said.inner("Seccomp")
    if any(credentials.text(name) for name in ("Config", "File", "Registry")):
        raise said.refused("CredentialSpec", "It is for containers of Windows: leave it out.")
    context.flag("Disable")
    if any(context.text(name) for name in ("User", "Role", "Type", "Level")):
        raise said.refused("SELinuxContext", "Containers get no SELinux labels here: leave it out.")
    # Go clients send false whenever they send Privileges at all, so false cannot be a request for new privileges.
    said.flag("NoNewPrivileges")
    profile = seccomp.data("Profile").decode(errors="replace")
    found = Confinement(
        seccomp=seccomp.choice("Mode", {"default": "", "unconfined": UNCONFINED, "custom": profile or "{}"}, ""),
        apparmor=said.inner("AppArmor").choice("Mode", {"default": "", "disabled": UNCONFINED}, ""),
    )
    return None if found == Confinement() else found


def _mount(said: Reading) -> Mount:
    kind = said.choice("Type", TYPES, MountType.BIND)
    said.choice("Consistency", _CONSISTENCIES, None)
    for name in ("ClusterOptions", "ImageOptions", *(name for owner, name in OPTIONS.items() if owner is not kind)):
        if said.value(name):
            raise said.refused(name, f"A mount of type {kind.name.lower()} has none: leave them out.")
    return read_mount(kind, said)
