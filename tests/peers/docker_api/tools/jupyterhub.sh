# JupyterHub with SwarmSpawner: the hub is a service that mounts the socket, and starts a user's server as another.
# needs: npm pypi
# short: no
$CLIENTS/pypi/bin/python -c 'import importlib.metadata as m; print(m.version("jupyterhub"), m.version("dockerspawner"))'
# Containers mount the packages read-only, so this import compiles them.
$CLIENTS/pypi/bin/python -c 'import dockerspawner, jupyterhub.app, jupyterhub.singleuser.extension, jupyter_server.serverapp'
quietly docker network create -d overlay jupyter; node=$(realpath $NODE); proxy=$CLIENTS/npm/node_modules/configurable-http-proxy/bin/configurable-http-proxy
quietly docker service create -d --name hub --network jupyter --endpoint-mode $ENDPOINT_MODE -p published=8105,target=8000,mode=$PUBLISH_MODE -w /tmp $(printf -- '--mount type=bind,src=%s,dst=%s,readonly ' $({ python_folders; echo $CLIENTS/npm $node $PWD/jupyterhub_config.py; } | xargs -n 1 | sed p)) --mount type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock -e I -e ENDPOINT_MODE -e "FOLDERS=$(python_folders | xargs)" -e "PROXY=$node $proxy" $I $CLIENTS/pypi/bin/jupyterhub -f $PWD/jupyterhub_config.py
web() { curl -sS --fail-with-body --max-time 120 -H 'Authorization: token token-of-the-test' -X $1 ${3:+-d "$3"} http://10.77.1.1:8105$2; }
user() { web GET /hub/api/users/alice | jq -r '"server \(.server), pending \(.pending)"'; }
PATIENCE=180; eventually 'server null' user
start() { web POST /hub/api/users/alice/server && eventually 'pending null' user | grep 'server /user/alice/' || { docker service logs --raw --tail 30 hub; false; }; }
stop() { web DELETE /hub/api/users/alice/server && eventually 'server null, pending null' user && eventually '<>' eval 'echo "<$(docker service ls -qf name=jupyter-alice; docker ps -aqf name=jupyter-alice)>"'; }
start
docker service inspect jupyter-alice -f '{{.Spec.TaskTemplate.Resources.Limits.MemoryBytes}}'
web PUT /user/alice/api/contents/note.txt '{"type": "file", "format": "text", "content": "saved"}' | jq -r .path
stop
docker run --rm --network none -v jupyter-notebooks:/notebooks $I cat /notebooks/note.txt
docker service rm hub
