"""Keep the default AppArmor profile loaded, and choose the profile of each new process. Blocking and thread-safe.

The profile is loaded for the first container that needs it. It is never unloaded, because that would unconfine running
containers, including those of other nodes on the same kernel. `bundle/compiler/drop_privileges.py` applies a profile.
"""

import threading

from pyswarm.agent_runtime.bundle.apparmor_profile import PROFILE_TEXT
from pyswarm.agent_runtime.kernel.short_programs import run_program
from pyswarm.common.clock import Clock
from pyswarm.common.log import get_logger
from pyswarm.common.node.probes.apparmor import PARSER, HostAppArmor, confining_profile, find_obstacle
from pyswarm.proto.errors import FailedPrecondition, Problem
from pyswarm.proto.model.confinement import DEFAULT_APPARMOR_PROFILE, UNCONFINED
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

log = get_logger(__name__)

PARSER_TIMEOUT_SECONDS = 30.0
RETRY_SECONDS = 60.0
"""After the parser has failed, containers start without retrying it for this long."""


class AppArmorProfiles:
    def __init__(self, host: HostAppArmor, clock: Clock) -> None:
        self._host = host
        self._clock = clock
        self.is_enabled = host.is_enabled()
        """Whether AppArmor is enabled, which cannot change until the next boot."""
        self._daemon_profile = confining_profile(host.label_of("self")) if self.is_enabled else ""
        self._lock = threading.Lock()
        self._has_loaded = False
        """Whether this daemon has loaded the profile. Until then, the kernel may have another release's version."""
        self._load_failure: Problem | None = None
        self._retry_at = 0.0
        self._logged_obstacle: Problem | None = None

    def profile_for(self, confinement: types.Confinement) -> str:
        """Return the profile to apply to a new process of a container, or "" to leave its label alone.

        Call only if AppArmor `is_enabled`. A container that names no profile runs without one if the default cannot be
        loaded. Raises FailedPrecondition if a named profile is missing.
        """
        requested = confinement.apparmor or (UNCONFINED if confinement.privileged else "")
        if requested == UNCONFINED:
            return "" if self._daemon_profile else UNCONFINED
        if requested in ("", DEFAULT_APPARMOR_PROFILE) and self._ensure_default():
            return DEFAULT_APPARMOR_PROFILE
        if not requested:
            return ""
        # Stacked and namespaced profiles are not listed under the requested name, so the kernel is left to check them.
        is_plain = "//&" not in requested and not requested.startswith((":", "&"))
        if is_plain and (loaded := self._host.loaded_profiles()) is not None and requested not in loaded:
            # A task's status has no field for a remedy, so it goes into the message.
            raise FailedPrecondition(
                f"the AppArmor profile {requested} is not loaded on this node. Load it with `{PARSER} -r FILE`, or "
                "choose one that `aa-status` lists.",
                remedy="",
            )
        return requested

    def status(self) -> pb.AppArmorStatus | None:
        """Return whether new containers get the default profile; None if AppArmor is off."""
        if not self.is_enabled:
            return None
        if (obstacle := self._obstacle(self._host.loaded_profiles())) is not None:
            return pb.AppArmorStatus(reason=obstacle.message, remedy=obstacle.remedy)
        return pb.AppArmorStatus(default_profile=DEFAULT_APPARMOR_PROFILE)

    def _obstacle(self, loaded: frozenset[str] | None) -> Problem | None:
        has_parser = self._host.parser() is not None
        obstacle = find_obstacle(loaded=loaded, has_parser=has_parser, daemon_profile=self._daemon_profile)
        return obstacle or (None if DEFAULT_APPARMOR_PROFILE in (loaded or ()) else self._load_failure)

    def _ensure_default(self) -> bool:
        with self._lock:
            # Checked for every process, because `aa-remove-unknown` and `aa-teardown` unload the profile.
            loaded = self._host.loaded_profiles()
            if self._has_loaded and DEFAULT_APPARMOR_PROFILE in (loaded or ()):
                return True
            parser = self._host.parser()
            may_load = loaded is not None and not self._daemon_profile and self._clock.monotonic() >= self._retry_at
            if parser is not None and may_load:
                self._load(parser)
                loaded = self._host.loaded_profiles()
            obstacle = self._obstacle(loaded)
            if obstacle is not None and obstacle != self._logged_obstacle:
                log.warning(
                    "containers run without the default AppArmor profile",
                    reason=obstacle.message,
                    remedy=obstacle.remedy,
                )
            self._logged_obstacle = obstacle
            return obstacle is None and DEFAULT_APPARMOR_PROFILE in (loaded or ())

    def _load(self, parser: str) -> None:
        error = _run_parser(parser)
        if error is None:
            self._has_loaded, self._load_failure = True, None
            log.info("loaded the default AppArmor profile", profile=DEFAULT_APPARMOR_PROFILE)
            return
        log.error("failed to load the default AppArmor profile", profile=DEFAULT_APPARMOR_PROFILE, error=error)
        self._retry_at = self._clock.monotonic() + RETRY_SECONDS
        self._load_failure = Problem(
            f"{PARSER} failed: {error}",
            "Reinstall AppArmor 3 or later: `apt-get install --reinstall apparmor`. Later starts try again.",
        )


def _run_parser(parser: str) -> str | None:
    """Load or replace the default profile; return the error if that fails."""
    try:
        flags = ["--replace", "--skip-cache"]
        return run_program(parser, flags, stdin=PROFILE_TEXT.encode(), timeout_seconds=PARSER_TIMEOUT_SECONDS)
    except OSError as error:
        return str(error)
