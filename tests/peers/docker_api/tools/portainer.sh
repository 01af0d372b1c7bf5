# Replays Portainer 2.21.4 and its agent in their standard stack. The requests come from inside the agent's task.
# short: no
with_curl $R/portainer:1 portainer && quietly docker push $R/portainer:1 && docker stack deploy -d -c portainer/stack.yaml portainer | sort
eventually '1/1 1/1' eval 'docker stack services portainer --format "{{.Replicas}}" | xargs'
agent=$(docker ps -qf name=portainer_agent); server=$(docker ps -qf name=portainer_portainer); CURL="docker exec $agent /usr/bin/curl --unix-socket /var/run/docker.sock"; negotiate 1.45
# The agent starts (portainer/agent: cmd/agent/main.go, docker/docker.go). It finds its container by its host name, and
# its peers by the name of its service.
call GET /info >info.json && jq -r '.Name, .Swarm.ControlAvailable' info.json && call GET /nodes/$(jq -r .Swarm.NodeID info.json) | jq .ManagerStatus.Leader
call GET /containers/$(docker exec $agent hostname)/json >self.json && jq -r '.Config.Labels["com.docker.swarm.service.name"]' self.json
for network in $(jq -r '.NetworkSettings.Networks[].NetworkID' self.json); do call GET /networks/$network | jq -r 'select(.Scope == "swarm" and (.Ingress | not)) | .Name'; done
address=$(jq -r '.NetworkSettings.Networks.portainer_agent_network.IPAddress' self.json); docker exec $agent nslookup -type=a tasks.portainer_agent | grep -cFx "Address: $address"
# The server browses a volume through the agent, which reads NAME/_data (filesystem/filesystem.go).
docker exec $server sh -c 'echo stored >/data/file; wget -qO- tasks.agent:9001/portainer_portainer_data/_data/file'
docker exec $agent sh -c 'echo uploaded >/var/lib/docker/volumes/portainer_portainer_data/_data/upload'; eventually uploaded fetch http://10.77.1.1:9000/upload
# The server takes a snapshot (portainer/portainer: api/docker/snapshot.go).
call GET /services | jq -r '.[].Spec | select(.Labels["com.docker.stack.namespace"] == "portainer") | .Name' | sort
call GET /nodes | jq '.[].Description.Resources | .NanoCPUs > 0 and .MemoryBytes > 0'
call GET '/containers/json?all=1' | jq -r '.[] | select(.Labels["com.docker.stack.namespace"] == "portainer") | .State'
call GET /images/json | jq -r '.[].RepoTags[]? | select(contains("portainer"))'; call GET /volumes | jq -r '.Volumes[].Name | select(contains("portainer"))'; call GET /networks | jq -r '.[].Name | select(contains("portainer"))'; call GET /version | jq -r .Os
# It redeploys a service (api/http/handler/endpoints/endpoint_force_update_service.go).
call GET '/services/portainer_portainer?insertDefaults=true' >service.json && call POST "/services/$(jq -r .ID service.json)/update?version=$(jq .Version.Index service.json)" "$(jq -c '.Spec | .TaskTemplate.ForceUpdate += 1' service.json)" | jq -c '.Warnings // []'
eventually completed docker service inspect -f '{{.UpdateStatus.State}}' portainer_portainer; [ $server != $(docker ps -qf name=portainer_portainer) ] && eventually stored fetch http://10.77.1.1:9000/file
# It recreates a container from its inspection (api/docker/container.go).
quietly docker network create recreated && id=$(docker run -d --name recreated --network recreated -p 8104:80 -e OWN=kept $I sh -c 'trap "exit 0" TERM; echo $OWN >/tmp/own; httpd -h /tmp; sleep 1000 & wait') && call GET "/containers/$id/json?size=1" >old.json && network=$(jq -r '.NetworkSettings.Networks[].NetworkID' old.json)
call POST /containers/$id/stop && call POST "/containers/$id/rename?name=/recreated-old" && call POST /networks/$network/disconnect "{\"Container\": \"$id\", \"Force\": true}"
new=$(call POST '/containers/create?name=/recreated' "$(jq -c --arg v $V '.Config + {HostConfig, NetworkingConfig: {EndpointsConfig: (.NetworkSettings.Networks | if $v < "1.44" then map_values(.MacAddress = "") else . end)}}' old.json)" | jq -r .Id) && call POST /containers/$new/start && call DELETE /containers/$id
eventually kept fetch http://127.0.0.1:8104/own; docker rm -f recreated
docker stack rm portainer | sort
