"""Docker's clients see a service with sidecars as an ordinary one, and their updates keep what they cannot see."""

import json
from collections.abc import Callable

from lib.specs.builders import a_service
from lib.specs.elevated import container, template
from lib.specs.workload_spec import DATA, LOGS, NETWORK, PASSWORD, WORKLOAD
from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.meta_json import Json
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.docker_api.cluster.service_json import spec_json
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.engine.docker_json.docker_form import docker_template
from pyswarm.engine.docker_json.merge_update import merge_service_update
from pyswarm.engine.docker_json.responses import service_response
from pyswarm.proto.model.spec import HealthConfig, ReplicatedMode, ServiceMode, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction


def updated(change: Callable[[Json], object]) -> ServiceSpec:
    body = json.loads(json.dumps(service_response(a_service(spec=WORKLOAD), {})["Spec"]))
    change(body)
    spec = merge_service_update(WORKLOAD, RecordingObject(body), version=(1, 44))
    validate_service_spec(spec)
    return spec


def with_container(**fields: object) -> ServiceSpec:
    return updated(lambda body: body["TaskTemplate"]["ContainerSpec"].update(fields))


def test_only_pyswarms_own_inspect_shows_what_docker_has_no_form_for() -> None:
    words = ("Companions", '"task"', "Variable", "FSGroup", "Headers", "TaskAliases", "PortMap", "StableSlots")
    for_docker = json.dumps([service_response(a_service(spec=WORKLOAD), {}), docker_template(WORKLOAD.task_template)])
    assert [word for word in words if word in for_docker] == []
    assert [word for word in words if word not in json.dumps(spec_json(WORKLOAD))] == []


def test_scaling_and_a_new_image_change_nothing_else() -> None:
    assert updated(lambda body: None) == WORKLOAD
    scaled = updated(lambda body: body["Mode"]["Replicated"].update(Replicas=3))
    assert scaled == replace(WORKLOAD, mode=ServiceMode(ReplicatedMode(3)))
    assert with_container(Image="r.test/web:2") == container(image="r.test/web:2")(WORKLOAD)


def test_the_failure_action_retry_is_shown_as_pause_and_kept_until_another_is_chosen() -> None:
    config = UpdateConfig(failure_action=FailureAction.RETRY)
    stored = replace(WORKLOAD, update_config=config, rollback_config=config)
    body = json.loads(json.dumps(service_response(a_service(spec=stored), {})["Spec"]))
    assert body["UpdateConfig"]["FailureAction"] == "pause"
    assert "RetriesFailedTasks" not in body["UpdateConfig"]
    assert spec_json(stored)["UpdateConfig"]["RetriesFailedTasks"]
    body["UpdateConfig"]["Parallelism"] = 2
    body["RollbackConfig"]["FailureAction"] = "continue"
    spec = merge_service_update(stored, RecordingObject(body), version=(1, 44))
    assert spec.update_config == replace(config, parallelism=2)
    assert spec.rollback_config.failure_action is FailureAction.CONTINUE


def test_task_volumes_and_secret_variables_survive_changes_of_their_lists() -> None:
    assert with_container(Mounts=[], Secrets=[]) == container(mounts=(LOGS,), secrets=(PASSWORD,))(WORKLOAD)
    whole = with_container(Mounts=[{"Type": "volume", "Source": "data", "Target": "/data"}])
    assert whole == container(mounts=(replace(DATA, subpath="", create_subpath=False), LOGS))(WORKLOAD)


def test_names_and_port_maps_survive_a_change_of_the_network() -> None:
    spec = updated(lambda body: body["TaskTemplate"]["Networks"][0].update(Aliases=["db"]))
    assert spec == template(networks=(replace(NETWORK, aliases=("db",)),))(WORKLOAD)


def test_variables_that_refer_to_each_other_keep_their_order() -> None:
    env = WORKLOAD.task_template.container_spec.env
    assert with_container(Env=sorted(["A=new", *env])) == container(env=(*env, "A=new"))(WORKLOAD)


def test_headers_stay_as_long_as_the_probe_is_a_request() -> None:
    probe = WORKLOAD.task_template.container_spec.healthcheck
    retried = with_container(Healthcheck={"Test": list(probe.test), "Retries": 5})
    assert retried == container(healthcheck=replace(probe, retries=5))(WORKLOAD)
    command = with_container(Healthcheck={"Test": ["CMD", "true"]})
    assert command == container(healthcheck=HealthConfig(("CMD", "true")))(WORKLOAD)
