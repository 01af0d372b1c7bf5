"""Turn the state of AppArmor into findings (pure). A machine without AppArmor has none."""

from collections.abc import Iterator

from pyswarm.cli.doctor.facts import AppArmorFacts, Finding
from pyswarm.proto.model.confinement import DEFAULT_APPARMOR_PROFILE

_NAMES_SHOWN = 5


def apparmor_findings(apparmor: AppArmorFacts | None) -> Iterator[Finding]:
    if apparmor is None:
        return
    if apparmor.obstacle is not None:
        message = f"AppArmor is on, but containers get no profile: {apparmor.obstacle.message}"
        if apparmor.has_host_profiles:
            message += "\nThe machine's own profiles attach to programs in containers, and may break them."
        yield Finding(
            "apparmor", "warning" if apparmor.has_host_profiles else "note", message, apparmor.obstacle.remedy
        )
        return
    yield Finding("apparmor", "ok", f"new containers get the profile {DEFAULT_APPARMOR_PROFILE}")
    if names := apparmor.containers_without_profile:
        more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
        yield Finding(
            "apparmor",
            "note",
            f"running without their profile: {', '.join(names[:_NAMES_SHOWN])}{more}",
            "They were started before it was loaded, or it was unloaded since. Run `pyswarm restart CONTAINER` or "
            "`pyswarm service update --force SERVICE`.",
        )
