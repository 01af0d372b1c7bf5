"""What `pyswarm doctor` says about AppArmor on a machine whose runtime does not run."""

from pathlib import Path

import pytest
from lib.fakes.fake_apparmor import FakeAppArmor

from pyswarm.cli.doctor.facts import AppArmorFacts
from pyswarm.cli.doctor.machine_findings import apparmor_findings
from pyswarm.cli.doctor.probe_node import probe_apparmor
from pyswarm.cli.library.path_checks.facts import Finding
from pyswarm.cli.settings import Settings
from pyswarm.common.node.probes.apparmor import HostAppArmor
from pyswarm.proto.paths import NodePaths


async def findings_of(host: HostAppArmor, root: Path) -> list[Finding]:
    return list(apparmor_findings(await probe_apparmor(Settings(paths=NodePaths(root)), host)))


async def test_a_machine_without_apparmor_has_no_finding(tmp_path: Path) -> None:
    assert await findings_of(HostAppArmor(tmp_path), tmp_path) == []


async def test_a_parser_is_all_that_a_new_node_needs(tmp_path: Path) -> None:
    assert [each.level for each in await findings_of(FakeAppArmor(tmp_path), tmp_path)] == ["ok"]


@pytest.mark.parametrize(("profiles", "level"), [((), "note"), (("rsyslogd",), "warning")])
async def test_a_missing_parser_is_a_warning_if_the_machines_profiles_would_attach(
    tmp_path: Path, profiles: tuple[str, ...], level: str
) -> None:
    host = FakeAppArmor(tmp_path, *profiles)
    host.parser_file.unlink()
    (finding,) = await findings_of(host, tmp_path)
    assert (finding.level, finding.remedy) == (level, "`apt install apparmor`")


def test_only_the_first_containers_without_their_profile_are_named() -> None:
    _, finding = apparmor_findings(AppArmorFacts(None, True, tuple("abcdefg")))
    assert finding.message.endswith(": a, b, c, d, e and 2 more")
