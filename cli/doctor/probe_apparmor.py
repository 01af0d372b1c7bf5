"""Gather the state of AppArmor from the kernel and, if it runs, from this node's runtime."""

from pyswarm.cli.client.runtime import runtime_channel
from pyswarm.cli.doctor.facts import AppArmorFacts, Problem
from pyswarm.cli.doctor.probe_manager import RESPONSE_TIMEOUT_SECONDS
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.node.apparmor import HostAppArmor, find_obstacle
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.confinement import DEFAULT_APPARMOR_PROFILE, UNCONFINED
from pyswarm.proto.v1 import runtime_pb2 as pb


async def probe_apparmor(settings: Settings, host: HostAppArmor) -> AppArmorFacts | None:
    """Return None if AppArmor is off. Needs root."""
    if not host.is_enabled():
        return None
    loaded = host.loaded_profiles()
    has_host_profiles = bool((loaded or frozenset()) - {DEFAULT_APPARMOR_PROFILE})
    try:
        async with runtime_channel(settings) as channel:
            stub = service_stub(channel, pb, "Runtime")
            version = await stub.GetVersion(pb.GetVersionRequest(), timeout=RESPONSE_TIMEOUT_SECONDS)
            listing = await stub.ListContainers(pb.ListContainersRequest(), timeout=RESPONSE_TIMEOUT_SECONDS)
    except SwarmError:
        # The machine is no node yet, or the check of its daemons reports why the runtime does not answer.
        obstacle = find_obstacle(loaded=loaded, has_parser=host.parser() is not None, daemon_profile="")
        return AppArmorFacts(None if obstacle is None else Problem(*obstacle), has_host_profiles)
    if not version.HasField("apparmor"):
        problem = Problem("the runtime is of an earlier release", "Restart pyswarmd to complete the upgrade.")
        return AppArmorFacts(problem, has_host_profiles)
    if not version.apparmor.default_profile:
        return AppArmorFacts(Problem(version.apparmor.reason, version.apparmor.remedy), has_host_profiles)
    names = (each.config.name or each.id for each in listing.containers if _lacks_profile(each, host))
    return AppArmorFacts(None, has_host_profiles, tuple(sorted(names)))


def _lacks_profile(container: pb.Container, host: HostAppArmor) -> bool:
    confinement = container.config.confinement
    if not container.pid or confinement.privileged or confinement.apparmor == UNCONFINED:
        return False
    if (label := host.label_of(container.pid)) is None:
        return False
    # A named profile may pass the process on to another one; the default profile never does.
    is_default = confinement.apparmor in ("", DEFAULT_APPARMOR_PROFILE)
    return DEFAULT_APPARMOR_PROFILE not in label if is_default else label == UNCONFINED
