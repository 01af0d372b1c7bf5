"""An update that would take a site down fails, and a route to the wrong port is named wherever a user looks."""

import json
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from lib.images.debian_image import ImageRecipe, debian_image, push_to_lab
from lib.routes.route_lab import ECHO, RouteLab, route_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

PYTHON = ECHO.command[0]
HTTP_SERVER = ImageRecipe(
    packages=(*ECHO.packages, ECHO.packages[1].replace("minimal", "stdlib")), exclude=ECHO.exclude
)
ON_LOOPBACK = "the task listens on 8000 only on loopback"
ELSEWHERE = "nothing listens on 8000; the task listens on 80"


@pytest.fixture(scope="module")
def routes() -> Iterator[RouteLab]:
    with route_lab() as lab:
        yield lab


@pytest.fixture(scope="module")
def image(routes: RouteLab) -> str:
    return push_to_lab(routes.lab, debian_image(HTTP_SERVER), "http-server:1")


def pyswarm(routes: RouteLab, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    script = 'printf %s "$0" | pyswarm "$@"'
    done = routes.lab.host("m1").run("sh", "-c", script, stdin, *arguments, check=False, timeout_seconds=120)
    print(f"$ pyswarm {' '.join(arguments)}\n{done.stdout}{done.stderr}exit status {done.returncode}")
    return done


def deploy(
    routes: RouteLab, image: str, stack: str, listen: str, *, delay_seconds: int = 0, **keys: object
) -> subprocess.CompletedProcess[str]:
    host, _, port = listen.partition(":")
    service = {
        "image": image,
        "entrypoint": ["sh", "-c", f"sleep {delay_seconds}; exec {PYTHON} -S -m http.server --bind {host} {port}"],
        "stop_signal": "SIGINT",
        "ports": [f"{stack}.test:8000/https"],
        "deploy": {"update_config": {"monitor": "1s"}},
        **keys,
    }
    return pyswarm(routes, "stack", "deploy", "-c", "-", stack, stdin=json.dumps({"services": {"web": service}}))


def test_an_update_that_listens_on_loopback_fails_while_the_old_task_serves(routes: RouteLab, image: str) -> None:
    check = {"test": "nc 127.0.0.1 8000 </dev/null", "start_period": "60s", "start_interval": "300ms"}
    stacks = {
        "plain": {},
        "checked": {"healthcheck": check, "deploy": {"update_config": {"monitor": "1s", "failure_action": "rollback"}}},
    }
    urls = [f"https://{stack}.test/" for stack in stacks]
    for stack, keys in stacks.items():
        assert deploy(routes, image, stack, "0.0.0.0:8000", **keys).returncode == 0
    client = routes.client()
    for url in urls:
        routes.wait_for(client, url)

    def deploy_all(listen: str, **options: int) -> list[subprocess.CompletedProcess[str]]:
        with ThreadPoolExecutor() as pool:
            jobs = [
                pool.submit(deploy, routes, image, name, listen, **options, **keys) for name, keys in stacks.items()
            ]
            statuses: set[int] = set()

            def request_once() -> bool:
                statuses.update(client.get(url).status for url in urls)
                return all(job.done() for job in jobs)

            routes.cluster.until(request_once, "the deploys to end", 130)
        assert statuses == {200}
        return [job.result() for job in jobs]

    for stack, done in zip(stacks, deploy_all("127.0.0.1:8000"), strict=True):
        assert done.returncode == 1
        assert ON_LOOPBACK in done.stderr
        assert ON_LOOPBACK in pyswarm(routes, "why", f"{stack}_web").stdout
    for done in deploy_all("0.0.0.0:8000", delay_seconds=8):
        assert (done.returncode, "Warning" in done.stderr) == (0, False)


def test_a_route_to_the_wrong_port_is_named_until_it_is_corrected(routes: RouteLab, image: str) -> None:
    done = deploy(routes, image, "wrong", "0.0.0.0:80")
    assert done.returncode == 1
    assert ELSEWHERE in done.stderr
    assert ELSEWHERE in pyswarm(routes, "why", "wrong_web").stdout
    assert ELSEWHERE in pyswarm(routes, "route", "ls").stderr
    assert ELSEWHERE in pyswarm(routes, "doctor").stdout
    assert 'pyswarm_service_tasks_not_serving{service="wrong_web",stack="wrong"} 1' in routes.cluster.pyswarm("metrics")

    done = deploy(routes, image, "wrong", "0.0.0.0:80", ports=["wrong.test:80/https"])
    assert (done.returncode, "Warning" in done.stderr) == (0, False)
    routes.wait_for(routes.client(), "https://wrong.test/")
    assert ELSEWHERE not in pyswarm(routes, "route", "ls").stderr
