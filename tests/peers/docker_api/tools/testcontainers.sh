# testcontainers as in a CI job: inside a container that mounts the socket, with no setting but its reaper's image.
# needs: pypi
# short: no
$CLIENTS/pypi/bin/python -c 'import importlib.metadata as m; print(m.version("testcontainers"))'
with_curl reaper:1 reaper
job() { logged docker run --rm "$@" $(python_folders | sed 's/.*/-v &:&:ro/') -v $PWD/in_ci_job.py:/job.py -v /var/run/docker.sock:/var/run/docker.sock -e I -e RYUK_CONTAINER_IMAGE=reaper:1 $I $CLIENTS/pypi/bin/python /job.py; }
reaped() { eventually '<>' eval 'echo "<$(docker ps -aqf label=org.testcontainers; docker ps -aqf name=testcontainers-ryuk)>"'; }
job && reaped
# GitLab's runner and GitHub's give each job a network of its own.
docker network create job && job --network job && reaped && docker network rm job
