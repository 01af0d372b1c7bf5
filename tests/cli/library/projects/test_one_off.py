"""What `compose run` makes of a service and its flags, and the parsing of `post_start`."""

from pathlib import Path

import pytest

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.cli.library.projects.pipeline import translate_project
from pyswarm.cli.library.projects.running.one_off import JobOptions, guests_of, job_of, with_overrides
from pyswarm.common.specs.differences import differences
from pyswarm.common.specs.masking import masked_spec
from pyswarm.common.specs.privileges import Privilege, task_privileges
from pyswarm.common.validation.specs import service_problems
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import Hook, OneOff, ServiceSpec

PROJECT = """\
name: shop
services:
  web:
    image: registry.test/web
    command: serve
    environment: [A=1, B=2]
    ports: ["8000:80"]
    volumes: [/state, "/srv/files:/files"]
    deploy: {replicas: 3, update_config: {delay: 1s}}
    pre_start: [{command: migrate, per_replica: true}]
    post_start: [{command: "grant 'a b'", user: root, privileged: true, environment: {TOKEN: hunter2}}]
  guest: {image: registry.test/guest, network_mode: "service:web"}
"""


@pytest.fixture
def project(tmp_path: Path) -> Project:
    (tmp_path / "compose.yaml").write_text(PROJECT)
    return load_project(ProjectOptions(files=(str(tmp_path / "compose.yaml"),)))


def job(project: Project, **overrides: str | list[str]) -> ServiceSpec:
    changed = with_overrides(project, "web", overrides, keeps_ports=False)
    (spec,) = translate_project(changed, DeployedMounts()).stack.services
    flags = dict.fromkeys(("has_terminal", "reads_input", "use_aliases", "no_deps"), False)
    return job_of(
        spec, JobOptions(name="shop_job", one_off=OneOff(spec.name), guests=guests_of(project, "web"), **flags)
    )


def test_the_job_has_no_traffic_steps_guests_or_replica_volumes(project: Project):
    spec = job(project)
    task = spec.task_template
    assert list(service_problems(spec)) == []
    assert (spec.endpoint_spec.ports, task.companions) == ((), ())
    assert [(use.aliases, use.task_aliases) for use in task.networks] == [((), ())]
    assert [mount.source for mount in task.container_spec.mounts] == ["", "/srv/files"]


def test_flags_are_merged_like_a_later_file(project: Project):
    spec = job(project, environment=["B=3"], entrypoint="sh -e", ports=["9000:80"], volumes=["/srv/other:/files"])
    container = spec.task_template.container_spec
    assert (container.env, container.command, container.args) == (("A=1", "B=3"), ("sh", "-e"), ())
    assert [port.published_port for port in spec.endpoint_spec.ports] == [9000]
    assert container.mounts[-1].source == "/srv/other"


@pytest.mark.parametrize("volume", ["./out:/out", "~/out:/out:rw", "{}:/app", "{}/out:/ro"])
def test_a_writable_local_folder_is_refused(project: Project, volume: str):
    with pytest.raises(InvalidArgument, match="cannot write to a folder of this machine"):
        job(project, volumes=[volume.format(project.directory)])


def test_a_service_in_the_network_of_another_is_refused(project: Project):
    with pytest.raises(InvalidArgument, match="network_mode"):
        guests_of(project, "guest")


def test_a_hook_needs_its_privileges_and_hides_its_variables(project: Project):
    spec = job(project)
    container = spec.task_template.container_spec
    assert container.post_start == (Hook(("grant", "a b"), ("TOKEN=hunter2",), user="root", privileged=True),)
    assert Privilege("privileged") in task_privileges(spec.task_template)
    assert "hunter2" not in f"{masked_spec(spec)}{differences(ServiceSpec(), spec)}"
