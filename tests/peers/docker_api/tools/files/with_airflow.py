"""Tasks that succeed, fail and hand on results. Airflow logs to standard output, so the results go to a file."""

import os
from functools import partial
from pathlib import Path

from airflow.providers.docker.exceptions import DockerContainerFailedException
from airflow.providers.docker.operators.docker import DockerOperator
from airflow.providers.docker.operators.docker_swarm import DockerSwarmOperator
from airflow.sdk.exceptions import AirflowException

COMMON = {"image": os.environ["I"], "environment": {"WORD": "done"}, "auto_remove": "force"}
PICKLED_42 = r"printf 'I42\n.' >/tmp/result"
container = partial(DockerOperator, task_id="container", container_name="airflow", **COMMON)
service = partial(DockerSwarmOperator, task_id="service", **COMMON)


def shell(script):
    return ["sh", "-c", script]


def failure_of(operator, kind):
    try:
        operator.execute({})
    except kind as error:
        return error
    raise AssertionError(f"the failure of the task {operator.task_id} was not noticed")


def results():
    yield "last line", container(command=shell("echo first; echo $WORD"), force_pull=True).execute({})
    yield "temporary folder", container(command=shell("touch $AIRFLOW_TMP_DIR/file; ls $AIRFLOW_TMP_DIR")).execute({})
    retrieving = {"retrieve_output": True, "retrieve_output_path": "/tmp/result"}
    yield "retrieved", container(command=shell(PICKLED_42), **retrieving).execute({})
    error = failure_of(container(command=shell("echo broken >&2; exit 3")), DockerContainerFailedException)
    yield "failed", "'StatusCode': 3" in str(error), error.logs

    # The operator reads the logs only while it finds the task unfinished.
    yield "service completed", service(command=shell("echo $WORD; sleep 3")).execute({})
    yield "service failed", str(failure_of(service(command=shell("exit 3")), AirflowException)).partition(":")[0]


Path("airflow.results").write_text("".join(f"{' '.join(map(str, result))}\n" for result in results()))
